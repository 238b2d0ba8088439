package sendq

import (
	"fmt"
	"sync"

	"github.com/overweave/overweave/mesh/gossip"
)

// An Item is application data to be sent over any number of connections. It is encoded only once.
type Item struct {
	Data gossip.Data

	once sync.Once
	enc  [][]byte
	err  error
}

// pieces returns the encoded data. It fails only if the application panics.
func (i *Item) pieces() ([][]byte, error) {
	i.once.Do(func() {
		i.err = Guard(func() error {
			i.enc = i.Data.Encode()
			return nil
		})
	})
	return i.enc, i.err
}

// merge returns the union of both items, or newer alone if the application fails to merge them.
func (i *Item) merge(newer *Item) (*Item, error) {
	if i == nil || i == newer {
		return newer, nil
	}
	out := &Item{}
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
