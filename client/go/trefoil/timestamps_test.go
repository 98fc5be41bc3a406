// The timestamps of writes while the client's clock or a node's is wrong.

package trefoil

import (
	"testing"
	"time"

	"trefoil.example/trefoil.git/client/go/pb"
)

const (
	epoch  = 1_800_000_000_000_123
	second = 1_000_000
	day    = secondsPerDay * second
)

// scene runs requests at given times of the client and the node. All times are relative to the epoch.
type scene struct{ *timestamps }

func (s scene) read(clock, node int64) { s.observe(epoch+clock, epoch+node, 0) }

func (s scene) write(clock, node int64) int64 {
	timestamp := s.next(epoch + clock)
	s.observe(epoch+clock, epoch+node, timestamp)
	return timestamp - epoch
}

func TestTimestampsRiseWhenTheClockStandsOrStepsBack(t *testing.T) {
	s := scene{newTimestamps()}
	equal(t, []int64{s.write(0, -1), s.write(0, -1), s.write(-day, -1), s.write(7, -1)}, []int64{0, 1, 2, 7})
}

func TestTimestampsReturnWithACorrectedClock(t *testing.T) {
	for _, ahead := range []int64{2 * second, day} {
		s := scene{newTimestamps()}
		equal(t, []int64{s.write(ahead, 0), s.write(10, 10)}, []int64{ahead, 10})
	}
}

func TestASecondNodeCorrectsTheFirstAnswer(t *testing.T) {
	s := scene{newTimestamps()}
	s.read(0, 5*second)
	s.read(10, 10)
	equal(t, s.write(20, 20), 20)

	s.read(30, 5*second)
	s.read(30, 100)
	equal(t, s.write(40, 110), 101)
}

func TestAClientThatLagsWritesAfterWhatItHasSeen(t *testing.T) {
	s := scene{newTimestamps()}
	s.read(-5*second, 0)
	equal(t, []int64{s.write(-5*second, 10), s.write(-day, 20)}, []int64{1, 11})

	s.read(-day+9*second, 9*second)
	equal(t, s.write(-day+9*second, 9*second), 9*second+1)
}

func TestATimestampThatTheNodeHasRaisedIsContinued(t *testing.T) {
	s := scene{newTimestamps()}
	s.observe(epoch, epoch+10, epoch+500)
	equal(t, s.write(20, 20), 501)
}

func TestTheClockRunsAtHalfSpeedDuringACatchUp(t *testing.T) {
	equal(t, []int64{clusterTime(time.UnixMicro(300), 500), clusterTime(time.UnixMicro(600), 500)}, []int64{400, 600})
}

func TestOnlyTheAnswerToAWriteMovesTheClientFar(t *testing.T) {
	cluster := startFake(t, "eu")
	client := cluster.connect(t, Config{})
	run := func(cql string, response *pb.ExecuteResponse) int64 {
		done := begin(t.Context(), client, cql, key)
		operation := <-cluster.received
		operation.succeed(response)
		succeed(t, <-done)
		return operation.GetExecute().GetDefaultTimestampUs()
	}

	tomorrow := time.Now().UnixMicro() + day
	run(read, &pb.ExecuteResponse{Stamp: tomorrow})
	equal(t, run(write, &pb.ExecuteResponse{Stamp: tomorrow, TimestampUs: 1}) < tomorrow, true)
	equal(t, run(write, nil), tomorrow+1)
}
