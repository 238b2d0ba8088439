package nsrules

import (
	"sync"
	"time"

	"github.com/overweave/overweave/internal/base/chans"
)

const (
	// maxTurn is how long a slow namespace can hold up the first updates of the other namespaces. It is far longer than
	// a usual update, because updates that overlap on a busy host slow each other down, and would let ever more begin.
	maxTurn = 100 * time.Millisecond
	// turnPause lets the process become idle between two turns. While any goroutine can run, the runtime
	// polls the network only every 10 ms, which would add that much to each step of a handshake.
	turnPause = time.Millisecond
)

// awaitTurn implements Engine.TakeTurns. After a restart the namespaces nearly always have their rules already.
// Verifying hundreds of them at once would take the CPU from the frames and DNS queries that are waiting for
// the same restart.
//
// The caller must hold e.mu, which awaitTurn releases meanwhile.
func (e *Engine) awaitTurn(s *space) (endTurn func()) {
	needed := s.needed
	if needed == nil {
		return func() {}
	}
	e.mu.Unlock()
	defer func() {
		e.mu.Lock()
		s.needed = nil
	}()
	select {
	case <-e.turn:
	case <-needed:
		return func() {}
	case <-e.stop: // Close is waiting
		return func() {}
	}
	pass := sync.OnceFunc(e.passTurn)
	timer := time.AfterFunc(maxTurn, pass)
	return func() { timer.Reset(turnPause) }
}

func (e *Engine) passTurn() { chans.Wake(e.turn) }

// hurry starts the first update of a namespace out of turn, because a caller waits for it or the namespace has
// changed. The caller must hold Engine.mu.
func (s *space) hurry() {
	if s.needed != nil {
		close(s.needed)
		s.needed = nil
	}
}
