package simhost

import (
	"sync/atomic"

	"github.com/overweave/overweave/fastdp/internal/fakehost"
	"github.com/overweave/overweave/fastdp/node"
)

// A process is one run of a daemon.
type process struct {
	*fakehost.Process
	kernel  *kernel
	sockets *sockets
	node    atomic.Pointer[node.Node] // nil once the process has begun to stop
	life    fakehost.Handle           // closed only when the process exits
}

func newProcess(k *kernel) (*process, error) {
	s, err := k.openSockets()
	if err != nil {
		return nil, err
	}

	p := &process{Process: k.host.machine.Start(k.host.Handover), kernel: k, sockets: s}
	p.life = p.NewHandle()
	return p, nil
}

// exit disables all handles of the process. It is idempotent.
func (p *process) exit() {
	p.Exit()
	if !p.kernel.host.Handover {
		p.kernel.closeSockets()
	}
}

// A handle is a process's file descriptor for a socket.
type handle struct {
	fakehost.Handle
	process *process
}

func (p *process) newHandle() handle { return handle{p.NewHandle(), p} }
