package attach

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/host"
	"github.com/overweave/overweave/examples/weaver/internal/store"
	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/internal/device"
)

// datapathTimeout limits the time for adding a port to the kernel datapath.
const datapathTimeout = 5 * time.Second

// Wiring creates and removes the veth pairs of attachments.
type Wiring struct {
	bridge     *host.Bridge
	datapath   *fastdp.Datapath
	reconciler *host.Reconciler
}

// create creates the interface or completes an existing one, and returns its MAC address. It is the last step, and reverses itself
// if it fails.
func (w *Wiring) create(ctx context.Context, att api.Attachment, noMulticast bool, undo *rollback) (string, error) {
	b := w.bridge
	portMTU, err := b.ReadPortMTU()
	if err != nil {
		return "", err
	}
	to := device.Attachment{
		Bridge: b.Name, NetNS: att.NetNS, HostName: att.Port, Interface: att.Interface,
		MTU: b.MTU, PortMTU: portMTU, Addresses: att.Addresses, Gateway: att.Gateway,
		NoMulticastRoute: noMulticast, Hairpin: att.Hairpin, Owner: b.Name,
	}
	if b.Mode == host.ModeDirect {
		to.Join = func(port string) error {
			undo.add(func(ctx context.Context) error { return w.datapath.RemovePort(ctx, port) })
			return w.join(port)
		}
	}
	done, err := device.Attach(ctx, to)
	if errors.Is(err, device.ErrNoDevice) { // the bridge has just been removed
		w.reconciler.Pass(ctx, time.Now())
		done, err = device.Attach(ctx, to)
	}
	return done.MAC.String(), err
}

// Remove removes a veth pair, given the name of the host's end. There may be none.
func (w *Wiring) Remove(ctx context.Context, port string) error {
	if port == "" {
		return nil
	}
	var err error
	if w.bridge.Mode == host.ModeDirect {
		err = w.datapath.RemovePort(ctx, port)
	}
	return errors.Join(err, device.RemovePair(port))
}

// Prepare creates the veth pair of an attachment and leaves the container's end, named iface, on the
// host, for a runtime that moves it itself. It returns the MAC address of that end.
func (w *Wiring) Prepare(port, iface string, mac net.HardwareAddr, portMTU int) (net.HardwareAddr, error) {
	b := w.bridge
	to := device.Attachment{Bridge: b.Name, HostName: port, Interface: iface, MAC: mac, MTU: b.MTU, PortMTU: portMTU, Owner: b.Name}
	if b.Mode == host.ModeDirect {
		to.Join = w.join
	}
	return device.Prepare(to)
}

// join adds the host's end of a veth pair to the datapath.
func (w *Wiring) join(port string) error {
	ctx, cancel := context.WithTimeout(context.Background(), datapathTimeout)
	defer cancel()
	return w.datapath.AddPort(ctx, port)
}

const (
	tidyTime = 2 * time.Second // maximum time until the kernel has removed the interfaces of a namespace
	tidyPoll = 20 * time.Millisecond
)

func awaitEnd(ctx context.Context, old api.Attachment) error {
	tick := time.NewTicker(tidyPoll)
	defer tick.Stop()
	late := time.NewTimer(tidyTime)
	defer late.Stop()
	for {
		if links, err := host.ReadLinks(); err != nil || !links.Veth(old.Port) {
			return err
		}
		select {
		case <-tick.C:
		case <-late.C:
			return fmt.Errorf("%s is attached already, as %s in %s: detach it first", old.ID, old.Interface, old.NetNS)
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// Present reports whether the interface of an attachment exists. It reads the present state, since a request may have created it
// meanwhile.
func Present(att api.Attachment) bool {
	links, err := host.ReadLinks()
	return err != nil || links.Veth(att.Port)
}

// survivors returns the devices of this host, without those of containers that have ended: the kernel removes these some time later.
func survivors(known []api.Attachment) (host.Links, error) {
	for end := time.Now().Add(tidyTime); ; time.Sleep(tidyPoll) {
		links, err := host.ReadLinks()
		dying := slices.ContainsFunc(known, func(att api.Attachment) bool {
			return links.Veth(att.Port) && Gone(att.NetNS)
		})
		if err != nil || !dying || time.Now().After(end) {
			return links, err
		}
	}
}

// Gone reports whether a network namespace no longer has its path. It may still have another one.
func Gone(path string) bool {
	ns, err := device.OpenNetNS(path)
	if err == nil {
		_ = ns.Close()
	}
	return errors.Is(err, device.ErrNoNetNS)
}

// Missing returns the attachments that have lost their interface. Those of containers that have ended are no fault.
func Missing(list []api.Attachment, links host.Links) (ids []string) {
	for _, att := range list {
		if !links.Veth(att.Port) && !Gone(att.NetNS) {
			ids = append(ids, att.ID)
		}
	}
	return ids
}

// Running returns the attachments whose containers are still running. The kernel removes the
// interface of a container some time after the container has exited; Running waits for that.
func Running(known []api.Attachment) ([]api.Attachment, error) {
	links, err := survivors(known)
	return slices.DeleteFunc(slices.Clone(known), func(att api.Attachment) bool { return !links.Veth(att.Port) }), err
}

// Connected returns the stored attachments whose interface exists.
func Connected(s *store.Store) ([]api.Attachment, error) {
	known, err := s.Attachments()
	if err != nil || len(known) == 0 {
		return nil, err
	}
	links, err := host.ReadLinks()
	return slices.DeleteFunc(known, func(att api.Attachment) bool { return !links.Veth(att.Port) }), err
}
