package core

import (
	"github.com/overweave/overweave/examples/weaver/internal/conflicts"
	"github.com/overweave/overweave/fastdp/node"
)

// conflictMonitor is the built-in feature that reports addresses with two owners.
type conflictMonitor struct{ *conflicts.Monitor }

func (*conflictMonitor) Name() string { return "conflicts" }

func (f *conflictMonitor) Init(s *Services) (err error) {
	f.Monitor, err = conflicts.New(conflicts.Config{
		Bus: s.Router, IPAM: s.IPAM, Range: s.Config.Range, Self: s.Router.Self().Name, Log: s.Log,
		Attachment: s.Attachments.Get, Running: s.Attachments.Running,
		Interfaces: conflicts.Interfaces(s.Config.Bridge, s.HostAddresses, s.interfaces, s.Host.ContainerAddresses),
	})
	s.Node.Hook(node.Hooks{Claim: f.Observe})
	s.Hooks.Report = append(s.Hooks.Report, f.Report)
	return err
}
