package meshtest

import (
	"sync"
	"time"
)

const (
	firstResend = 200 * time.Millisecond
	firstSyn    = time.Second
	maxSends    = 6
	dialLimit   = 10 * time.Second
)

// loss is the packet loss of a network.
type loss struct {
	mu          sync.Mutex
	probability float64
	random      func() float64
}

// SetLoss sets the probability of packet loss for the whole network. As in TCP, lost data is
// retransmitted after 200 ms, the timeout doubles each time, and later data has to wait. Six losses
// in a row break the connection. Attempts to connect are affected too.
//
// random must return numbers in [0, 1). It is called by one goroutine at a time.
func (n *Network) SetLoss(probability float64, random func() float64) {
	if probability == 0 {
		n.loss.Store(nil)
		return
	}
	n.loss.Store(&loss{probability: probability, random: random})
}

// resend returns the delay until data arrives, and whether it does.
func (l *loss) resend(timeout time.Duration) (late time.Duration, arrives bool) {
	if l == nil {
		return 0, true
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for range maxSends {
		if l.random() >= l.probability {
			return late, true
		}
		late += timeout
		timeout *= 2
	}
	return late, false
}
