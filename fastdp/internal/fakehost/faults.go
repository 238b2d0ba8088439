package fakehost

import (
	"fmt"
	"sync"
)

// An Op is an operation that can be made to fail. Package hostnettest documents the values.
type Op int

const (
	OpOpen Op = iota + 1
	OpAttach
	OpDetach
	OpPorts
	OpExpose
	OpNewDatapath
	OpOpenESP
)

// Faults holds the injected errors. The zero value has no errors. It is safe for concurrent use.
type Faults struct {
	mu      sync.Mutex
	once    map[Op][]error
	lasting map[Op]error
}

// Set makes op fail from now on. A nil error removes all errors of op.
func (f *Faults) Set(op Op, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()

	if f.lasting == nil {
		f.lasting = map[Op]error{}
	}
	f.lasting[op] = err
	if err == nil {
		delete(f.once, op)
	}
}

// Add queues the result for one call of op.
func (f *Faults) Add(op Op, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()

	if f.once == nil {
		f.once = map[Op][]error{}
	}
	f.once[op] = append(f.once[op], err)
}

// take returns the error for one call of op, or nil.
func (f *Faults) take(op Op) error {
	f.mu.Lock()
	defer f.mu.Unlock()

	err := f.lasting[op]
	if queued := f.once[op]; len(queued) > 0 {
		err, f.once[op] = queued[0], queued[1:]
	}
	if err == nil {
		return nil
	}
	return fmt.Errorf("fake kernel: %w", err)
}
