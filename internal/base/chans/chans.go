// Package chans has the non-blocking operations on channels that carry only signals.
package chans

// Wake signals on a channel with a buffer of one, unless a signal is already pending.
func Wake(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// IsClosed reports whether c has been closed. Nothing may ever be sent on c.
func IsClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
