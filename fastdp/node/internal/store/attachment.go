package store

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/netip"
	"strings"

	bolt "go.etcd.io/bbolt"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/internal/compose/nodeext"
	"github.com/overweave/overweave/internal/compose/overlayip"
	"github.com/overweave/overweave/internal/format/boltfile"
	"github.com/overweave/overweave/internal/host/namespace"
)

// Attachment is the record of an interface on the overlay. It belongs to a workload, or to the host itself in a
// named network. node.Workload documents most of the fields. The slices, the lists and the map are never modified in place.
type Attachment struct {
	ID        string            `json:"id"`
	Container string            `json:"container,omitempty"` // the owner of the DNS records, if that is not ID
	NetNS     string            `json:"netns"`
	Interface string            `json:"interface"`
	Port      string            `json:"port"`
	TAP       bool              `json:"tap,omitempty"`
	Addresses []netip.Prefix    `json:"addresses"`
	Names     []string          `json:"names,omitempty"`
	Gateway   netip.Addr        `json:"gateway,omitzero"`
	Gateway6  netip.Addr        `json:"gateway6,omitzero"`
	MTU       int               `json:"mtu,omitempty"`
	Hairpin   bool              `json:"hairpin,omitempty"`
	Router    bool              `json:"router,omitempty"`
	Network   string            `json:"network,omitempty"`
	NetworkID string            `json:"networkID,omitempty"`
	Service   string            `json:"service,omitempty"`
	Health    string            `json:"health,omitempty"`
	Routes    string            `json:"routes,omitempty"` // empty for the node's default
	Sharers   []nodeext.Sharer  `json:"sharers,omitempty"`
	Labels    map[string]string `json:"labels,omitempty"`
	Pending   bool              `json:"pending,omitempty"` // the interface is new, and the hooks have not admitted it yet
	MAC       string            `json:"-"`                 // see attachmentRecord
	Adopted   bool              `json:"-"`

	DHCP   bool `json:"dhcp,omitempty"`
	Owner  int  `json:"tapOwner,omitempty"`
	Queues int  `json:"tapQueues,omitempty"`

	// Namespace identifies the namespace that NetNS led to. Compare only this field, because paths are reused. It is
	// zero for a TAP device, and until the namespace has been found.
	Namespace namespace.Identity `json:"netnsIdentity,omitzero"`
	// Entry is a path by which this process reaches the namespace if NetNS does not lead there.
	Entry string `json:"-"`
	// FallbackRoute gives the default routes a high metric.
	FallbackRoute bool `json:"fallbackRoute,omitempty"`
	// Surplus lists addresses that are allocated to the attachment but are not on its interface, while the hooks
	// decide about them. If the process is killed meanwhile, the next run frees them.
	Surplus []netip.Prefix `json:"surplus,omitempty"`

	AllowFrom *allow.List `json:"allowFrom,omitempty"`
	AllowTo   *allow.List `json:"allowTo,omitempty"`

	Kept `json:"-"` // see keptLabel
}

// Restricted reports whether the attachment has access rules.
func (a Attachment) Restricted() bool { return a.AllowFrom != nil || a.AllowTo != nil }

// HasDefaultRoute reports whether a request has asked for default routes.
func (a Attachment) HasDefaultRoute() bool {
	return a.DefaultRoute || a.Gateway.IsValid() || a.Gateway6.IsValid()
}

// Path returns the path by which this process last reached the attachment's namespace.
func (a Attachment) Path() string { return cmp.Or(a.Entry, a.NetNS) }

// Ref returns a reference to the attachment's namespace.
func (a Attachment) Ref() namespace.Ref { return namespace.Ref{Path: a.Path(), Identity: a.Namespace} }

// IsHost reports whether the attachment is the host's own membership in a named network.
func (a Attachment) IsHost() bool { return strings.HasPrefix(a.ID, overlayip.HostNetworkPrefix) }

// NetworkSubnet returns the IPv4 subnet of the attachment's named network, or zero.
func (a Attachment) NetworkSubnet() netip.Prefix {
	if v4, _ := overlayip.Split(a.Addresses); a.Network != "" && len(v4) > 0 {
		return v4[0].Masked()
	}
	return netip.Prefix{}
}

// attachmentRecord is the stored form of an attachment, which every release must be able to read.
type attachmentRecord struct {
	Attachment
	// DualStack holds all addresses if any is IPv6. Releases without IPv6 cannot repair such an attachment,
	// so they must see only the IPv4 addresses.
	DualStack []netip.Prefix `json:"dualStack,omitempty"`
	// Pod repeats three labels for the releases that have no labels.
	Pod *pod `json:"pod,omitempty"`
	// Those releases take a record with PodMAC but without Pod for an adopted container, so any other
	// workload uses OtherMAC.
	PodMAC   string `json:"mac,omitempty"`
	OtherMAC string `json:"otherMAC,omitempty"`
	// FullFrom and FullTo hold the lists that release 0.6 cannot parse. AllowFrom and AllowTo then hold narrower lists. That
	// release drops the two fields when it rewrites a record, so they never override a list that it has set.
	FullFrom string `json:"allowFromFull,omitempty"`
	FullTo   string `json:"allowToFull,omitempty"`
}

type pod struct {
	Namespace string `json:"namespace"`
	Name      string `json:"name"`
	UID       string `json:"uid,omitempty"`
}

func recordOf(a Attachment) attachmentRecord {
	r := attachmentRecord{Attachment: a, OtherMAC: a.MAC}
	r.Labels = storedLabels(a.Labels, a.Kept)
	r.AllowFrom, r.FullFrom = storedList(a.AllowFrom)
	r.AllowTo, r.FullTo = storedList(a.AllowTo)
	if v4, v6 := overlayip.Split(a.Addresses); len(v6) > 0 {
		r.Addresses, r.DualStack = append([]netip.Prefix{}, v4...), a.Addresses
	}
	if name, ok := a.Labels[nodeext.LabelPodName]; ok {
		r.Pod = &pod{Namespace: a.Labels[nodeext.LabelPodNamespace], Name: name, UID: a.Labels[nodeext.LabelPodUID]}
	}
	if r.Pod != nil || a.Adopted {
		r.PodMAC, r.OtherMAC = a.MAC, ""
	}
	return r
}

func (r attachmentRecord) attachment() Attachment {
	a := r.Attachment
	a.Labels, a.Kept = loadedLabels(r.Labels)
	a.AllowFrom, a.AllowTo = loadedList(r.AllowFrom, r.FullFrom), loadedList(r.AllowTo, r.FullTo)
	a.MAC, a.Adopted = cmp.Or(r.PodMAC, r.OtherMAC), r.PodMAC != "" && r.Pod == nil
	if r.DualStack != nil {
		a.Addresses = r.DualStack
	}
	if r.Pod != nil && a.Labels == nil {
		a.Labels = map[string]string{nodeext.LabelPodNamespace: r.Pod.Namespace, nodeext.LabelPodName: r.Pod.Name, nodeext.LabelPodUID: r.Pod.UID}
	}
	return a
}

// Attachments returns all stored attachments.
func (s *Store) Attachments() (out []Attachment, err error) {
	err = s.view(func(tx *bolt.Tx) error {
		return tx.Bucket(bucketAttachments).ForEach(func(id, value []byte) error {
			var a attachmentRecord
			if err := json.Unmarshal(value, &a); err != nil {
				return fmt.Errorf("read state file %s: %w: attachment %q: %w", s.path, boltfile.ErrDamaged, id, err)
			}
			out = append(out, a.attachment())
			return nil
		})
	})
	return out, err
}

// PutAttachments stores attachments. They are on disk when it returns without an error.
func (s *Store) PutAttachments(list ...Attachment) error {
	return s.update(func(tx *bolt.Tx) error {
		for _, a := range list {
			s.deferred.cancel(tx, bucketAttachments, a.ID)
			value, err := json.Marshal(recordOf(a))
			if err != nil {
				return err
			}
			if err := tx.Bucket(bucketAttachments).Put([]byte(a.ID), value); err != nil {
				return err
			}
		}
		return nil
	})
}

// DeleteAttachment deletes the record of an attachment.
func (s *Store) DeleteAttachment(id string) error {
	return s.update(func(tx *bolt.Tx) error {
		s.deferred.cancel(tx, bucketAttachments, id)
		return tx.Bucket(bucketAttachments).Delete([]byte(id))
	})
}

// Addresses implements [nodeext.State].
func (s *Store) Addresses() (map[string][]netip.Prefix, error) {
	list, err := s.Attachments()
	byID := map[string][]netip.Prefix{}
	for _, a := range list {
		byID[a.ID] = a.Addresses
	}
	return byID, err
}
