package escape

import (
	"io"
	"sync"
	"unicode/utf8"
)

// A Writer applies [Text] to everything that is written to it. It is safe for concurrent use.
type Writer struct {
	out io.Writer

	mu      sync.Mutex
	partial string // the first bytes of a character that the next Write may complete
}

// NewWriter returns a Writer that writes to out.
func NewWriter(out io.Writer) *Writer { return &Writer{out: out} }

// Write implements [io.Writer]. If p ends in the middle of a UTF-8 sequence, Write holds those
// bytes back until the next call or until [Writer.Flush].
func (w *Writer) Write(p []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	text := w.partial + string(p)
	end := len(text)
	for i := max(0, len(text)-utf8.UTFMax+1); i < len(text); i++ {
		if !utf8.FullRuneInString(text[i:]) {
			end = i
			break
		}
	}
	w.partial = text[end:]
	if _, err := io.WriteString(w.out, Text(text[:end])); err != nil {
		return 0, err
	}
	return len(p), nil
}

// Flush writes any bytes that Write has held back.
func (w *Writer) Flush() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.partial == "" {
		return nil
	}
	_, err := io.WriteString(w.out, Text(w.partial))
	w.partial = ""
	return err
}

// Raw returns the writer underneath w if w is a [Writer], and w otherwise. It is for output that
// contains binary data or the program's own terminal sequences.
func Raw(w io.Writer) io.Writer {
	if w, ok := w.(*Writer); ok {
		return w.out
	}
	return w
}
