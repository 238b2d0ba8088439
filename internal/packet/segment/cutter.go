package segment

const (
	cutFrames = 128
	cutArena  = 2 * (maxPayload + 14) // holds any segment
)

// A Cutter collects frames of type F in batches, and splits the GSO frames among them. The zero value is
// ready to use, and keeps its memory between uses.
type Cutter[F any] struct {
	frames []F
	arena  []byte
}

// Add adds a frame, or its segments, and drops a frame that does not match its layout. wrap returns the F for
// the data of each result. Add passes each full batch to give, which must not retain it.
func (c *Cutter[F]) Add(frame []byte, l Layout, wrap func(data []byte) F, give func([]F)) {
	var s Splitter
	if !s.Init(frame, l) {
		return
	}
	if c.arena == nil {
		c.arena = make([]byte, 0, cutArena)
	}
	for n := s.NextLen(); n > 0; n = s.NextLen() {
		if len(c.frames) == cutFrames || n > cap(c.arena)-len(c.arena) {
			c.Flush(give)
		}
		data := frame
		if l.Protocol == 0 {
			s.Skip()
		} else {
			end := len(c.arena) + n
			data, c.arena = c.arena[len(c.arena):end:end], c.arena[:end]
			s.Next(data)
		}
		c.frames = append(c.frames, wrap(data))
	}
}

// Flush passes the remaining frames to give.
func (c *Cutter[F]) Flush(give func([]F)) {
	if len(c.frames) > 0 {
		give(c.frames)
	}
	clear(c.frames)
	c.frames, c.arena = c.frames[:0], c.arena[:0]
}
