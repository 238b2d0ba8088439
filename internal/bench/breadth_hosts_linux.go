package main

import (
	"context"
	"errors"
	"net/netip"
)

// joinGuest starts the daemon of a new host, and waits until it knows the cluster. That daemon counts as the client.
func (s *breadthSite) joinGuest(ctx context.Context) (done effort, err error) {
	if s.guest, err = s.addHost(); err != nil {
		return done, err
	}
	if err := s.launch(ctx, s.guest); err != nil {
		return done, err
	}

	err = s.awaitCluster(ctx, s.guest)
	return effort{1, processCPU(s.guest.daemon.Pid)}, err
}

// leaveGuest lets the new host hand its addresses over. Its daemon counts as a part of the client.
func (s *breadthSite) leaveGuest(ctx context.Context) (effort, error) {
	before := processCPU(s.guest.daemon.Pid)
	done, err := runTimed(s.ask(ctx, s.guest, "leave"))
	done.client += max(0, processCPU(s.guest.daemon.Pid)-before)
	return done, err
}

// killGuest ends the daemon of the new host without a farewell.
func (s *breadthSite) killGuest(context.Context) (effort, error) {
	return effort{ops: 1}, s.guest.daemon.kill()
}

// restart stops the measured daemon, and starts it again. The stop does not count.
func (s *breadthSite) restart(ctx context.Context) (effort, error) {
	h := s.hosts[measuredHost]
	s.earlier = s.cpu()
	if err := h.daemon.stop(); err != nil {
		return effort{}, err
	}
	if err := s.launch(ctx, h); err != nil {
		return effort{}, err
	}
	return effort{ops: 1}, s.awaitCluster(ctx, h)
}

// recordFlows turns flow records on, and lets each workload open a flow. It does nothing the second time.
func (s *breadthSite) recordFlows(ctx context.Context) (effort, error) {
	h := s.hosts[measuredHost]
	if h.config.FlowRecords {
		return effort{}, nil
	}

	h.config.FlowRecords = true
	if _, err := s.restart(ctx); err != nil {
		return effort{}, err
	}

	// Each workload sends to the first workload of its group, which its access lists allow.
	for i, ns := range s.workloads {
		target := netip.AddrPortFrom(s.addrs[i-i%groupSize], 5432).String()
		conn, err := ns.DialContext(ctx, "udp4", target)
		if err != nil {
			return effort{}, err
		}
		if err := errors.Join(errorOf(conn.Write([]byte{0})), conn.Close()); err != nil {
			return effort{}, err
		}
	}
	return effort{ops: 1}, nil
}
