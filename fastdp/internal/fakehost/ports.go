package fakehost

import (
	"cmp"
	"context"
	"slices"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/internal/kernel/device"
)

// Detach removes a port and its record.
func (h *Host) Detach(ctx context.Context, port string) error {
	m := h.machine
	if err := cmp.Or(h.checkOpen(), device.CheckNames(port)); err != nil {
		return err
	}
	if err := m.Faults.take(OpDetach); err != nil {
		return err
	}

	if d := h.datapath.Load(); d != nil && h.status.Mode == hostnet.ModeFastdp {
		if err := d.RemovePort(ctx, port); err != nil {
			return err
		}
	}

	defer m.changed(port)
	m.mu.Lock()
	defer m.mu.Unlock()

	if err := m.removePort(port); err != nil {
		return err
	}
	delete(h.records, port)
	return nil
}

// Ports returns the sorted names of the attached ports whose devices exist.
func (h *Host) Ports() ([]string, error) {
	if err := h.checkOpen(); err != nil {
		return nil, err
	}
	if err := h.machine.Faults.take(OpPorts); err != nil {
		return nil, err
	}
	return h.livePorts(), nil
}

func (h *Host) livePorts() (names []string) {
	h.machine.mu.Lock()
	defer h.machine.mu.Unlock()

	for name := range h.records {
		if l := h.machine.own.links[name]; l != nil && l.request != nil {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// Suspend takes a port down, or brings it up again.
func (h *Host) Suspend(port string, suspended bool) error {
	if err := h.checkOpen(); err != nil {
		return err
	}

	h.machine.editWorkload(port, func(l *link) { l.down = suspended })
	return nil
}
