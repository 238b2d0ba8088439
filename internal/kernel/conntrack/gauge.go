package conntrack

import (
	"bytes"
	"errors"
	"io"
	"os"
	"strconv"
)

// A Gauge is like [Usage] for a caller that polls. It keeps the sysctls open, because the kernel compares
// each path with the directories of all namespaces. With 500 containers, that takes most of a millisecond.
//
// The zero value is ready for use. A Gauge belongs to the namespace in which it first finds conntrack,
// and is not safe for concurrent use.
type Gauge struct{ count, max openSysctl }

// Usage is like the function [Usage].
func (g *Gauge) Usage() (entries, limit int) {
	return g.count.read("nf_conntrack_count"), g.max.read("nf_conntrack_max")
}

// Close releases the files.
func (g *Gauge) Close() {
	g.count.close()
	g.max.close()
}

type openSysctl struct{ file *os.File }

// read returns the current value, or 0 if conntrack is not loaded.
func (s *openSysctl) read(name string) int {
	if s.file == nil {
		file, err := os.Open(sysctlDir + name)
		if err != nil {
			return 0
		}
		s.file = file
	}

	var text [32]byte
	n, err := s.file.ReadAt(text[:], 0)
	if !errors.Is(err, io.EOF) { // the module has been unloaded
		s.close()
		return 0
	}

	value, _ := strconv.Atoi(string(bytes.TrimSpace(text[:n])))
	return value
}

func (s *openSysctl) close() {
	if s.file != nil {
		_ = s.file.Close() // nothing was written
		s.file = nil
	}
}
