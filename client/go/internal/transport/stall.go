// Decides whether an operation that its caller has abandoned counts against the node.

package transport

import (
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"trefoil.example/trefoil.git/client/go/pb"
)

const (
	// A node may take this long over a cancelled operation before that counts against it.
	cancelledWaitMax = 250 * time.Millisecond
	// Even a healthy node may miss a shorter deadline, so its expiry is treated as a cancellation.
	fairTimeoutMin = 10 * time.Millisecond
	// Every node can prepare this statement without its peers or its disk.
	stallProbeText = "SELECT key FROM system.local"
	// The probe's deadline only bounds the node's work. Nothing waits for it.
	stallProbeTimeout = 10 * time.Second
)

func (c *call) hadFairTimeout() bool { return c.deadline.Sub(c.begun) >= fairTimeoutMin }

// timedOut reports whether the node has missed a deadline that it could have met.
func (c *call) timedOut() bool { return c.hadFairTimeout() && time.Until(c.deadline) <= 0 }

// deservesPenalty reports whether other nodes should be preferred after this failure of the call.
func (c *call) deservesPenalty(failure *Failure) bool {
	switch failure.Code {
	case codes.Canceled:
		return failure.Sent && (c.timedOut() || time.Since(c.begun) >= cancelledWaitMax)
	case codes.DeadlineExceeded:
		return c.hadFairTimeout()
	}
	return failure.Transient()
}

// suspect handles a call that was sent and then abandoned. After a timeout the node is stalled at once, and otherwise
// when it has been silent for cancelledWaitMax. The caller holds the mutex.
func (p *pipe) suspect(c *call) {
	if c.timedOut() {
		p.stalled.Store(true)
	}
	if p.stalled.Load() || p.suspicion != nil {
		return
	}

	silence := min(time.Since(c.sent), time.Since(p.answered))
	if silence >= cancelledWaitMax {
		p.stallAndProbe()
		return
	}

	var timer *time.Timer
	timer = time.AfterFunc(cancelledWaitMax-silence, func() {
		p.mutex.Lock()
		defer p.mutex.Unlock()
		if p.suspicion == timer {
			p.stallAndProbe()
		}
	})
	p.suspicion = timer
}

// stallAndProbe sends an operation that a working node answers at once. Without it, a node that is only busy with a
// cancelled scan would get no requests until the end of that scan. The caller holds the mutex.
func (p *pipe) stallAndProbe() {
	p.stalled.Store(true)

	select {
	case p.slots <- struct{}{}:
	default:
		// The node has enough other operations to answer.
		return
	}

	request, _ := proto.Marshal(&pb.PrepareRequest{Text: stallProbeText})
	p.enqueue(&call{field: fieldPrepare, request: request, deadline: time.Now().Add(stallProbeTimeout)})
}

// noteAnswer ends a stall or the suspicion of one. The caller holds the mutex.
func (p *pipe) noteAnswer() {
	p.answered = time.Now()
	p.stalled.Store(false)
	if p.suspicion != nil {
		p.suspicion.Stop()
		p.suspicion = nil
	}
}
