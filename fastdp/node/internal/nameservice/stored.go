package nameservice

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/fastdp/node/internal/attach"
	"github.com/overweave/overweave/fastdp/node/internal/rules"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/overlayip"
)

// Add registers a DNS record on behalf of a client, and stores it so that it survives a restart.
// The names that a container gets when it is attached are stored with the attachment instead.
func (n *Service) Add(name, id string, addr netip.Addr) error {
	return n.AddAll([]store.Name{{Name: name, Owner: id, Addr: addr}})[0]
}

// AddAll is like Add for several records, and returns the error of each. It ignores their field Attached.
// The records share one disk write.
func (n *Service) AddAll(records []store.Name) []error {
	errs := make([]error, len(records))
	var registered []store.Name
	for i, record := range records {
		errs[i] = n.Table.Register(record.Name, record.Owner, record.Addr)
		if errs[i] != nil {
			continue
		}

		record.Addr = record.Addr.Unmap()
		record.Attached = n.attachments != nil && n.isAttached(record.Owner)
		registered = append(registered, record)
	}

	if err := n.cfg.Store.PutNames(registered...); err != nil {
		for i, record := range records {
			errs[i] = cmp.Or(errs[i], fmt.Errorf("store name %s: %w", record.Name, err))
		}
		return errs
	}

	n.noteManual(registered)
	return errs
}

// isAttached reports whether id is the ID or the container of an attachment.
func (n *Service) isAttached(id string) bool {
	_, known := n.attachments.Get(id)
	return known || slices.ContainsFunc(n.attachments.OfContainer(id), func(att workload.Record) bool { return att.Container == id })
}

// syncStoredNames applies changes of the DNS table to the stored names. Detaching a container removes
// its names, and the host's names follow its address.
func (n *Service) syncStoredNames(changed []dns.Entry) {
	var removed []store.Name
	for _, e := range changed {
		record := store.Name{Name: e.Hostname, Owner: e.Owner, Addr: e.Addr}
		if !e.Live() {
			removed = append(removed, record)
		} else if overlayip.ParseOwner(e.Owner).Kind == overlayip.Host {
			if err := n.cfg.Store.PutNames(record); err != nil {
				n.cfg.Log.Warn("cannot store DNS name", "name", record.Name, "err", err)
			}
		}
	}
	if err := n.cfg.Store.DeleteNames(removed); err != nil {
		n.cfg.Log.Warn("cannot delete stored DNS names", "err", err)
	}

	n.noteManual(slices.DeleteFunc(removed, func(record store.Name) bool { return !record.IsManual() }))
}

// Restore registers the stored names again, and deletes the names whose owner disappeared while the
// node was not running. From then on, the Service finds containers through attachments.
func (n *Service) Restore(attachments *attach.Manager, rules *rules.Manager) error {
	n.attachments, n.rules = attachments, rules
	rules.ReadRemembered()
	names, err := n.cfg.Store.Names()
	if err != nil || n.Table == nil || n.cfg.Store == nil {
		return err
	}

	n.manual = n.openManualNames(attachments.Directory.Shared(), n.all.router.Self().Name, names)
	if len(names) == 0 {
		return nil
	}

	connected, err := n.cfg.Machine.Connected(attachments.List())
	if err != nil {
		return err
	}
	running := map[string]bool{}
	for _, att := range connected {
		running[att.ID], running[att.Container] = true, true
	}
	var stale []store.Name
	for _, record := range names {
		valid := true
		if overlayip.ParseOwner(record.Owner).Kind == overlayip.Host {
			valid = overlayip.Has(n.cfg.HostAddrs.Addresses(), record.Addr)
		} else if !record.IsManual() {
			valid = running[record.Owner]
		}
		if !valid {
			stale = append(stale, record)
		} else {
			n.registerStored(record)
		}
	}
	return n.cfg.Store.DeleteNames(stale)
}

// registerStored registers a stored record. If that fails, the record stays stored, so that one start
// with a mistyped domain loses nothing.
func (n *Service) registerStored(record store.Name) {
	if err := n.Table.Register(record.Name, record.Owner, record.Addr); err != nil {
		n.cfg.Log.Warn("cannot restore DNS name", "name", record.Name, "err", err)
	}
}
