package vswitch

import (
	"slices"
	"sync"
)

// A watcherList holds the functions that watch a Forwarder. The zero value is empty. It is safe for
// concurrent use.
type watcherList struct {
	mu   sync.Mutex
	list []*func(Change) // copied when it changes
}

// add adds a function, and returns a function that removes it.
func (w *watcherList) add(f func(Change)) (remove func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.list = append(slices.Clone(w.list), &f)
	return func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.list = slices.DeleteFunc(slices.Clone(w.list), func(g *func(Change)) bool { return g == &f })
	}
}

// notify calls all functions, without holding a lock.
func (w *watcherList) notify(change Change) {
	w.mu.Lock()
	list := w.list
	w.mu.Unlock()
	for _, f := range list {
		(*f)(change)
	}
}
