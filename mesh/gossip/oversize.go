package gossip

import (
	"context"
	"crypto/sha256"
	"encoding"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

// ErrTooLarge is returned by [State.Err] if a value is too large to be replicated.
var ErrTooLarge = errors.New("state exceeds the message size limit")

const (
	// noticeType is the first byte of a size notice (section 7 of docs/protocol/gossip-map.md).
	noticeType = 1
	// noticeTimeout bounds how long one round of notices may delay the channel.
	noticeTimeout = time.Second
)

// oversize tells other peers that a State is too large to be sent, and records their notices. A
// notice is a unicast because the channel's gossip goes to the application's decoder.
// It is safe for concurrent use.
type oversize struct {
	bus Bus

	mu     sync.Mutex
	sender Sender
	size   uint64               // of the local value when last encoded; zero if it fit
	told   map[Member]bool      // members that were sent a notice since size last changed from or to zero
	remote map[peer.Name]uint64 // sizes that other peers have reported
}

// hash returns the digest of the complete local value. It returns nil if the value cannot be sent, so that
// the bus keeps trying to send it, which repeats the notices and counts the fault.
func (o *oversize) hash(value encoding.BinaryMarshaler) []byte {
	b, err := value.MarshalBinary()
	if err != nil || len(b) > MaxMessage {
		return nil
	}

	o.encoded(len(b)) // the value may have shrunk, and may never be sent if the neighbours have it
	sum := sha256.Sum256(b)
	return sum[:hashSize]
}

// encoded records the size of the complete local value, and notifies other peers if necessary.
func (o *oversize) encoded(size int) {
	if size <= MaxMessage {
		size = 0
	}
	o.mu.Lock()
	changed := (size == 0) != (o.size == 0)
	if o.size = uint64(size); changed {
		o.told = nil
	}
	o.mu.Unlock()
	o.notify(changed)
}

// notify sends a notice to the members that have not had one, and to one random member in case its
// notice was lost. If the value fits, it does nothing unless force is set.
func (o *oversize) notify(force bool) {
	o.mu.Lock()
	size, before, sender := o.size, o.told, o.sender
	o.mu.Unlock()
	if size == 0 && !force || sender == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), noticeTimeout)
	defer cancel()
	members, told := o.bus.Members(), map[Member]bool{}
	repeat := rand.IntN(max(len(members), 1))
	for i, m := range members {
		told[m] = before[m] && i != repeat || sender.Unicast(ctx, m.Name, binary.AppendUvarint([]byte{noticeType}, size)) == nil
	}
	o.mu.Lock()
	o.told = told
	o.mu.Unlock()
}

// receive records a notice. It returns an error unless the notice withdraws an earlier one, so that
// the bus logs the problem and counts a fault.
func (o *oversize) receive(from peer.Name, msg []byte) error {
	if len(msg) == 0 || msg[0] != noticeType {
		return fmt.Errorf("unexpected unicast from %s", from)
	}
	size, n := binary.Uvarint(msg[1:])
	if n <= 0 {
		return fmt.Errorf("malformed size notice from %s", from)
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if size == 0 {
		delete(o.remote, from)
		return nil
	}
	if _, ok := o.bus.Member(from); ok { // otherwise nothing would ever remove the record
		o.remote[from] = size
	}
	return tooLarge(from, size)
}

func (o *oversize) forget(name peer.Name) {
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(o.remote, name)
}

// err returns an error if any peer has reported an oversized value.
func (o *oversize) err() error {
	o.mu.Lock()
	defer o.mu.Unlock()
	for name, size := range o.remote {
		return tooLarge(name, size)
	}
	return nil
}

func tooLarge(name peer.Name, size uint64) error {
	return fmt.Errorf("gossip: peer %s: %w (%d bytes, limit %d); use a gossip.Map for large data", name, ErrTooLarge, size, MaxMessage)
}
