package fq

import (
	"math/bits"
	"sync"

	"github.com/overweave/overweave/mesh/overlay"
)

const (
	// headroom is added to the sizes of buffers, which are otherwise powers of two, so that the
	// largest IP packet and its Ethernet header do not need twice their size.
	headroom = 64
	// minShared is the minimum length of a frame that may stay in its arena instead of being
	// copied. Copying the GSO frames of a stream would cost 5 % of the CPU time, whereas a short
	// frame would tie up a whole arena.
	minShared = 16 << 10
)

// An arena holds the frames of one batch. It is reused when the last of them has left the queue.
type arena struct {
	data   []byte
	frames int
}

// buffers allocates and recycles the memory of a Queue. The garbage collector empties the pools
// once the queue is idle.
type buffers struct {
	used    int    // bytes of the entries and arenas that are in the queue
	current *arena // for the next batch

	copies [bits.UintSize]sync.Pool // of *entry; pool i has buffers of 2^i + headroom bytes
	shared sync.Pool                // of *entry without a buffer
	arenas sync.Pool                // of *arena
}

func sizeClass(n int) int { return bits.Len(uint(max(n-headroom, headroom) - 1)) }

// copy returns an entry with a copy of a frame.
func (b *buffers) copy(f *overlay.Frame) *entry { return b.join(f, f.Data, nil) }

// join is like copy, but the data of the copy consists of head and tail.
func (b *buffers) join(f *overlay.Frame, head, tail []byte) *entry {
	class := sizeClass(len(head) + len(tail))
	e, _ := b.copies[class].Get().(*entry)
	if e == nil {
		e = &entry{frame: overlay.Frame{Data: make([]byte, 0, 1<<class+headroom)}}
	}
	data := append(append(e.frame.Data[:0], head...), tail...)
	e.frame = *f
	e.frame.Data = data
	b.used += e.memory()
	return e
}

// arena returns the current arena.
func (b *buffers) arena() *arena {
	if b.current == nil {
		b.current, _ = b.arenas.Get().(*arena)
	}
	if b.current == nil {
		b.current = &arena{data: make([]byte, ArenaSize)}
	}
	return b.current
}

// share returns an entry for a frame in the current arena.
func (b *buffers) share(f *overlay.Frame) *entry {
	e, _ := b.shared.Get().(*entry)
	if e == nil {
		e = new(entry)
	}
	e.frame, e.arena = *f, b.current
	e.frame.Data = f.Data[:len(f.Data):len(f.Data)]
	if e.arena.frames++; e.arena.frames == 1 {
		b.used += ArenaSize
	}
	b.used += entrySize
	return e
}

func (b *buffers) release(e *entry) {
	a := e.arena
	if a == nil {
		b.used -= e.memory()
		e.from = nil
		b.copies[sizeClass(cap(e.frame.Data))].Put(e)
		return
	}
	if a.frames--; a.frames == 0 {
		b.used -= ArenaSize
		b.arenas.Put(a)
	}
	b.used -= entrySize
	*e = entry{}
	b.shared.Put(e)
}
