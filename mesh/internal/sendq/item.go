package sendq

import (
	"fmt"
	"sync"

	"github.com/overweave/overweave/mesh/gossip"
)

// An Item is application data to be sent over any number of connections. It is encoded only once, so
// it must always be pushed with the same channel and originator.
type Item struct {
	Data gossip.Data
	// Update marks gossip that the neighbour has not asked for and may already have.
	Update bool

	once     sync.Once
	messages [][]byte // shared by all connections
	size     int      // of all messages
}

// merge returns the union of both items, or newer alone if the application fails to merge them.
func (i *Item) merge(newer *Item) (*Item, error) {
	if i == nil || i == newer {
		return newer, nil
	}
	out := &Item{Update: i.Update && newer.Update}
	err := Guard(func() error {
		out.Data = i.Data.Merge(newer.Data)
		return nil
	})
	if err != nil || out.Data == nil {
		return newer, err
	}
	return out, nil
}

// Guard calls application code and turns a panic into an error.
func Guard(f func() error) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("panic: %v", p)
		}
	}()
	return f()
}
