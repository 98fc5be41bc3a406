// The timestamps that a client gives its writes, in microseconds since 1970. See
// docs/decisions/0168-clients-follow-the-clusters-time.md.

package trefoil

import (
	"sync"
	"sync/atomic"
	"time"
)

const (
	// How far a timestamp may be ahead of the cluster's time, and still be continued.
	leadMicrosecondsMax = 500_000
	// How far the clock is assumed to lag until a node has answered.
	firstLagMicroseconds = 60_000_000
)

type timestamps struct {
	// The highest credible HLC timestamp of any response. It changes only under the mutex.
	observed atomic.Int64

	mutex sync.Mutex
	// The highest HLC timestamp of an acknowledged write. Replicas have checked it against their clocks.
	written int64
	// How far the clock is behind the cluster. Any answer can lower it, but only a write can raise it.
	lag  int64
	last int64
}

func newTimestamps() *timestamps { return &timestamps{lag: firstLagMicroseconds} }

// clusterTime returns the wall clock on the scale of the cluster's timestamps, which run ahead of it during a catch-up.
func clusterTime(wall time.Time, catchUpEnd int64) int64 {
	return wall.UnixMicro() + max(0, catchUpEnd-wall.UnixMicro())/2
}

// next returns a timestamp after the observed one, and after the previous one unless that came from a clock that was
// ahead.
func (t *timestamps) next(now int64) int64 {
	t.mutex.Lock()
	defer t.mutex.Unlock()

	if !t.isCredible(t.observed.Load(), now) {
		t.observed.Store(t.written)
	}

	next := max(now, t.observed.Load()+1)
	if t.last <= next+leadMicrosecondsMax {
		next = max(next, t.last+1)
	}
	t.last = next
	return next
}

// observe takes the two times of a response. The timestamp is 0 unless it acknowledges a write.
func (t *timestamps) observe(now, stamp, timestamp int64) {
	if stamp == 0 {
		return
	}
	t.mutex.Lock()
	defer t.mutex.Unlock()

	lag := max(0, stamp-now)
	if timestamp != 0 {
		t.written = max(t.written, stamp)
		t.lag = lag
		// The node may have raised the timestamp above that of a conditional write.
		if timestamp <= stamp+leadMicrosecondsMax {
			t.last = max(t.last, timestamp)
		}
	} else {
		t.lag = min(t.lag, lag)
	}

	if t.isCredible(stamp, now) {
		t.observed.Store(max(t.observed.Load(), stamp))
	}
}

func (t *timestamps) isCredible(stamp, now int64) bool {
	return stamp <= max(now+t.lag, t.written)+leadMicrosecondsMax
}
