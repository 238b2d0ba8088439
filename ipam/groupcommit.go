package ipam

import (
	"runtime"
	"time"
)

// maxGather is the number of changed addresses at which a commit starts without waiting for more.
const maxGather = 4096

// A batch represents one commit to the store. Callers wait on it until their changes are durable.
type batch struct {
	done chan struct{} // closed when err is valid
	err  error
}

func newBatch() *batch { return &batch{done: make(chan struct{})} }

func (b *batch) finish(err error) {
	b.err = err
	close(b.done)
}

// A groupCommit lets concurrent calls share the commits of a [Store], for both kinds of allocator. While one
// batch is being committed, all further changes join the next batch. The allocator's lock guards the fields.
type groupCommit struct {
	next       *batch    // will contain the uncommitted changes
	committing *batch    // the commit in progress, or nil
	began      time.Time // of that commit
}

func newGroupCommit() groupCommit { return groupCommit{next: newBatch()} }

// begin closes the next batch to further changes. No commit may be in progress.
func (g *groupCommit) begin() {
	g.committing = g.next
	g.next = newBatch()
	g.began = time.Now()
}

// end wakes the callers that wait for the commit in progress.
func (g *groupCommit) end(err error) {
	g.committing.finish(err)
	g.committing = nil
}

// gather delays a commit for as long as more changes keep arriving. Most callers that were waiting for
// the previous commit call again immediately, and can then share the next commit. changed returns the number of
// changed addresses. The caller must not hold the allocator's lock.
func gather(changed func() int) {
	for last := -1; ; {
		n := changed()
		if n == last || n >= maxGather {
			return
		}

		last = n
		runtime.Gosched()
	}
}
