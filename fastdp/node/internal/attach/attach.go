package attach

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/waits"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/kernel/namespace"
	"github.com/overweave/overweave/ipam/network"
)

// Attach creates or resumes a workload, or adds the request's settings to it. If it fails, the workload stays as
// it was, on every host.
//
// req.Entry may be a path that is valid only during the call.
func (m *Manager) Attach(ctx context.Context, req workload.Request) (att workload.Record, err error) {
	ns, unlock, err := m.lockNamespace(ctx, req)
	if err != nil {
		return att, err
	}
	defer unlock()

	req.ID, req.IDOrigin, err = m.identify(ns, req.ID, req.Keep || req.Resume)
	if err != nil {
		return att, err
	}

	err = m.Update(ctx, req.ID, func(prev workload.Record) (err error) {
		defer m.dropEntry(ctx, req)
		att, err = m.attach(ctx, prev, req, ns)
		return err
	})
	if err != nil {
		return att, err
	}

	m.cfg.Log.Info("attached", "attachment", att.ID, "addresses", att.Addresses, "names", m.Names.Listed(att))
	m.Names.WarnIgnored(att.ID, req.Names)
	att.Entry = ""
	return att, nil
}

// attach is Attach with the locks of the namespace and of the ID.
func (m *Manager) attach(ctx context.Context, att workload.Record, req workload.Request, ns target) (workload.Record, error) {
	// A request that was killed must not hide the cluster's record of its ID.
	if att.IsPlaceholder() {
		if err := m.remove(ctx, att); err != nil {
			return att, err
		}
		att = m.record(att.ID)
	}

	att, move, err := m.mover.Plan(ctx, att, req)
	if err != nil {
		return att, err
	}

	known := att.Identity
	if move.Source != nil {
		known = move.Source.Identity
	}
	if !req.StoredLists {
		if err := allow.CheckNewLists(req.AllowFrom, req.AllowTo, known.AllowFrom, known.AllowTo); err != nil {
			return att, err
		}
	}

	intent := workload.Attach{
		Request: req,
		Source:  move.Source,
		Arrives: move.Arrives,
		Terms:   m.cfg.Terms,
	}
	if err := m.resolveNames(ctx, att, &intent); err != nil {
		return att, err
	}

	m.resolveDevice(att, &intent, ns)
	att, err = m.makeWay(ctx, att, intent, ns)
	if err != nil {
		return att, err
	}

	if choosesMAC(intent) {
		release, err := m.reserveMAC(ctx, intent.ID, intent.MAC)
		if err != nil {
			return att, err
		}
		defer release()
	}

	if !att.Phase.HasDevice() && !att.Movable() && move.Source == nil {
		intent.Reusable, err = m.reusable(ctx, att)
		if err != nil {
			return att, err
		}
	}

	resume := m.Clients.Suspend(ns.Identity)
	defer resume()

	att, err = m.commit(ctx, &change{prev: att, intent: intent, move: move})
	if err != nil {
		return att, err
	}
	return m.mover.Publish(ctx, att, move)
}

// resolveNames looks up the network of a request, and puts its names into their full form.
func (m *Manager) resolveNames(ctx context.Context, att workload.Record, a *workload.Attach) (err error) {
	name := a.Network
	switch {
	case a.Source != nil:
		name = cmp.Or(name, a.Source.NetworkID)
	case att.Keep:
		name = cmp.Or(name, att.NetworkID)
	}

	var joined network.Network
	if name != "" {
		if a.Subnet.IsValid() {
			return errors.New("a named network has its own subnets; request either a network or a subnet")
		}

		endWait := waits.Networks.Begin(ctx)
		joined, err = m.LookupNetwork(ctx, name)
		endWait()
		if err != nil {
			return err
		}
	}
	a.Network = joined.Name
	a.NetworkID = joined.ID

	a.Names = m.Names.Scoped(joined.Name, a.Names)
	a.Ignored = m.Names.Ignored(att.Names)
	a.Service, err = m.Names.ServiceName(joined.Name, a.Service)
	return err
}

// resolveDevice says which device a request means, and whether that device exists.
func (m *Manager) resolveDevice(att workload.Record, a *workload.Attach, ns target) {
	own := m.newDevice(a.ID)
	a.MTU = own.MTU

	if !a.TAP {
		a.Port = cmp.Or(ns.port, own.Port)
		a.Found = ns.port != ""
		a.Interface = ns.iface
		a.Namespace = ns.Identity
		if a.Entry == "" { // otherwise the caller's path may serve a later run
			a.NetNS = ns.Path
		}
		return
	}

	// A hypervisor's device is remembered only while it exists, because its name may pass to another guest.
	if att.TAP && att.Phase.HasDevice() {
		a.Port = cmp.Or(a.Port, att.Port)
	}
	a.Port = cmp.Or(a.Port, own.Port)
	a.Existing = a.Port != own.Port

	// A guest may have outlasted the state file.
	if att.Phase.HasDevice() {
		a.Found = att.TAP && att.Port == a.Port
	} else {
		a.Found = m.machine.IsGuest(a.Port)
	}
}

// makeWay cleans up after an earlier workload with the same ID or device, and returns the record that
// the request builds on.
func (m *Manager) makeWay(ctx context.Context, att workload.Record, a workload.Attach, ns target) (workload.Record, error) {
	if other, taken := m.OfPort(a.Port); taken && other != att.ID && a.Existing {
		if err := m.freeDeviceName(ctx, other); err != nil {
			return att, err
		}
	}

	switch {
	case att.Phase == workload.Departed && a.Source == nil:
		err := m.dropDeparted(ctx, att)
		return m.record(att.ID), err

	case !att.Phase.HasDevice():
		return att, nil

	case !a.Found || att.Port != a.Port:
		return m.awaitRestart(ctx, att, a)

	case !a.TAP && (att.Namespace != ns.Identity || m.machine.Gone(att.Ref())):
		// An undo must be able to reach the namespace.
		located := att.Device
		located.Namespace = ns.Identity
		located.Entry = ns.Path
		return m.Apply(ctx, att, workload.Locate{Device: located})
	}
	return att, nil
}

// freeDeviceName makes a guest without a device give up the name of its previous device, which the hypervisor
// has given to another guest.
func (m *Manager) freeDeviceName(ctx context.Context, id string) error {
	err := m.tryUpdate(ctx, id, func(att workload.Record) error {
		if !att.Existing || att.Phase != workload.Unplugged {
			return m.dropDeparted(ctx, att)
		}

		// Two records on the disk must never have the same port.
		err := m.do(ctx, att, workload.Vacate{Port: m.newDevice(id).Port})
		return errors.Join(err, m.cfg.Store.Flush())
	})

	if err == errLater { // the request is refused, because the port is still taken
		return nil
	}
	return err
}

// awaitRestart handles a container that was restarted with the same ID in a new namespace. It waits for the
// kernel to remove the old namespace. If another container still shares that namespace, it loses the
// interface, as it loses Docker's interfaces.
func (m *Manager) awaitRestart(ctx context.Context, att workload.Record, a workload.Attach) (workload.Record, error) {
	err := m.awaitEnd(ctx, att, machine.TeardownTime)
	if err == nil {
		return m.refresh(ctx, att)
	}

	pathGone := !att.TAP && m.machine.Gone(namespace.Ref{Path: att.NetNS, Identity: att.Namespace})
	if ctx.Err() != nil || !pathGone {
		return att, err
	}

	// A request that is going to be refused must not remove the interface.
	unplugged, _ := workload.Next(att, workload.Unplug{})
	a.Reusable = att.Addresses
	if _, err := workload.Next(unplugged, a); err != nil {
		return att, err
	}
	return m.Apply(ctx, att, workload.Unplug{})
}

// awaitEnd waits until the device of a workload is gone.
func (m *Manager) awaitEnd(ctx context.Context, att workload.Record, timeout time.Duration) error {
	for end := time.Now().Add(timeout); m.machine.Present(att); {
		if !time.Now().Before(end) {
			place := cmp.Or(att.Path(), "another namespace")
			if att.TAP {
				place = "a virtual machine"
			}
			return fmt.Errorf("%s is already attached as %s in %s; detach it first", att.ID, cmp.Or(att.Interface, att.Port), place)
		}

		if err := backoff.Sleep(ctx, machine.TeardownPoll); err != nil {
			return err
		}
	}
	return nil
}

// dropEntry removes the path that was valid only during a request from the record.
func (m *Manager) dropEntry(ctx context.Context, req workload.Request) {
	att := m.record(req.ID)
	if req.Entry == "" || att.Entry != req.Entry {
		return
	}

	located := att.Device
	located.Entry = ""
	_ = m.do(ctx, att, workload.Locate{Device: located}) // nothing that can fail depends on the path
}
