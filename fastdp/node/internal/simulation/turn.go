package simulation

// A turn is a lock. Unlike a mutex, it lets the clock of synctest advance while a goroutine waits for it.
type turn chan struct{}

func newTurn() turn { return make(turn, 1) }

func (t turn) take() (release func()) {
	t <- struct{}{}
	return func() { <-t }
}
