// Runs concurrent operations on one Data.Pipe stream. Those that gather during a send share the next message.

package transport

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/encoding/protowire"
)

const (
	// InFlightMax limits the operations of one node that are queued or unanswered. Further callers wait.
	InFlightMax = 1024
	// After this wait for one of those slots, a request tries another node.
	slotWaitMax = 3 * time.Second
	// Operations share a message up to this size.
	coalescedBytesMax = 256 << 10
	// The node's deadline is earlier than the caller's by up to this much, because its error says more.
	deadlineMarginMax = 50 * time.Millisecond
)

type call struct {
	id       uint64
	field    protowire.Number
	request  []byte
	begun    time.Time
	sent     time.Time
	deadline time.Time
	done     chan answer
}

type pipe struct {
	stream grpc.ClientStream
	slots  chan struct{}
	queued chan struct{}
	// ended is closed after cause is set.
	ended chan struct{}
	cause error
	// stalled is set by suspect, and lasts until the next answer. A working node answers even abandoned operations.
	stalled atomic.Bool

	mutex      sync.Mutex
	lastID     uint64
	queue      []*call
	unanswered map[uint64]chan answer
	// answered is the time of the latest answer.
	answered time.Time
	// suspicion is the timer that stalls the node, unless an answer comes first.
	suspicion *time.Timer
}

func newPipe(stream grpc.ClientStream) *pipe {
	return &pipe{
		stream:     stream,
		slots:      make(chan struct{}, InFlightMax),
		queued:     make(chan struct{}, 1),
		ended:      make(chan struct{}),
		unanswered: map[uint64]chan answer{},
	}
}

// do runs one operation, and returns its serialized result.
func (p *pipe) do(ctx context.Context, c *call) ([]byte, *Failure) {
	timer := time.NewTimer(time.Until(c.deadline))
	defer timer.Stop()
	if !p.acquire(ctx, timer.C) {
		return nil, Failf(codes.ResourceExhausted, "%d requests already wait for the node; send fewer", InFlightMax)
	}

	p.mutex.Lock()
	p.enqueue(c)
	p.mutex.Unlock()

	var failure *Failure
	select {
	case answer := <-c.done:
		return answer.expect(c.field)
	case <-p.ended:
		failure = Failf(codes.Unavailable, "the connection was lost: %s", FromStatus(p.cause).Message)
	case <-timer.C:
		failure = Failf(codes.DeadlineExceeded, "the node did not respond in time")
	case <-ctx.Done():
		failure = Failf(codes.Canceled, "the node had not responded yet")
	}
	return p.abandon(c, failure)
}

func (p *pipe) acquire(ctx context.Context, expired <-chan time.Time) bool {
	select {
	case p.slots <- struct{}{}:
		return true
	default:
	}

	select {
	case p.slots <- struct{}{}:
		return true
	case <-time.After(slotWaitMax):
	case <-expired:
	case <-p.ended:
	case <-ctx.Done():
	}
	return false
}

// enqueue passes a call that has a slot to the sender. The caller holds the mutex.
func (p *pipe) enqueue(c *call) {
	c.done = make(chan answer, 1)
	p.queue = append(p.queue, c)

	select {
	case p.queued <- struct{}{}:
	default:
	}
}

// abandon ends the wait for a call. If it was sent, it keeps its slot until the node answers.
func (p *pipe) abandon(c *call, failure *Failure) ([]byte, *Failure) {
	p.mutex.Lock()
	defer p.mutex.Unlock()

	if len(c.done) > 0 {
		return (<-c.done).expect(c.field)
	}
	if index := slices.Index(p.queue, c); index >= 0 {
		p.queue = slices.Delete(p.queue, index, index+1)
		<-p.slots
		return nil, failure
	}

	p.suspect(c)
	return nil, failure.afterSending()
}

// send runs until the stream ends.
func (p *pipe) send() {
	for {
		select {
		case <-p.ended:
			return
		case <-p.queued:
		}

		for message := p.nextMessage(); len(message) > 0; message = p.nextMessage() {
			if p.stream.SendMsg(message) != nil {
				return
			}
		}
	}
}

// nextMessage takes calls from the queue. From then on they count as sent.
func (p *pipe) nextMessage() []byte {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	if len(p.queue) == 0 || p.stream.Context().Err() != nil {
		return nil
	}

	var count, size int
	for count < len(p.queue) && (count == 0 || size+len(p.queue[count].request) <= coalescedBytesMax) {
		size += framingBytesMax + len(p.queue[count].request)
		count++
	}

	message := make([]byte, 0, size)
	now := time.Now()
	for _, c := range p.queue[:count] {
		p.lastID++
		c.id = p.lastID
		c.sent = now
		p.unanswered[c.id] = c.done

		left := c.deadline.Sub(now)
		message = appendOperation(message, c, left-min(left/20, deadlineMarginMax))
	}
	p.queue = slices.Delete(p.queue, 0, count)
	return message
}

// receive delivers answers, and returns the reason why the stream has ended.
func (p *pipe) receive() error {
	var message []byte
	for {
		if err := p.stream.RecvMsg(&message); err != nil {
			return err
		}

		for len(message) > 0 {
			number, content, rest := nextField(message)
			if number == 0 || number == fieldItems && !p.deliver(parseAnswer(content)) {
				return errMalformed
			}
			message = rest
		}
	}
}

func (p *pipe) deliver(a answer) bool {
	p.mutex.Lock()
	defer p.mutex.Unlock()

	done, found := p.unanswered[a.id]
	if found {
		delete(p.unanswered, a.id)
		p.noteAnswer()
		<-p.slots
		done <- a
	}
	return found
}
