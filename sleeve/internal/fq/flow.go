package fq

// A flow is the FIFO of one hash bucket.
type flow struct {
	first, last *entry
	memory      int // bytes in the buffers of the entries
	credit      int // the cost that the flow may still forward in this round
	codel       codel

	round, sparse place // in the Queue's lists
}

func (f *flow) push(e *entry) {
	if f.first == nil {
		f.first = e
	} else {
		f.last.next = e
	}
	f.last = e
	f.memory += e.memory()
}

func (f *flow) pop() *entry {
	e := f.first
	f.first, e.next = e.next, nil
	if f.first == nil {
		f.last = nil
	}
	f.memory -= e.memory()
	return e
}

// A flowList is a FIFO of flows that wait for their turn.
type flowList struct{ first, last *place }

// A place links a flow into one flowList.
type place struct {
	flow   *flow
	next   *place
	listed bool
}

func (l *flowList) push(p *place, f *flow) {
	if l.first == nil {
		l.first = p
	} else {
		l.last.next = p
	}
	l.last, *p = p, place{flow: f, listed: true}
}

func (l *flowList) pop() {
	p := l.first
	l.first, *p = p.next, place{}
}

func (l *flowList) clear() {
	for l.first != nil {
		l.pop()
	}
}

// largest returns the flow that uses the most memory. The list must not be empty.
func (l *flowList) largest() *flow {
	best := l.first.flow
	for p := l.first.next; p != nil; p = p.next {
		if p.flow.memory > best.memory {
			best = p.flow
		}
	}
	return best
}
