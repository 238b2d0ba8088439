package network

import (
	"bytes"
	"encoding/json"
	"slices"

	"github.com/overweave/overweave/mesh/peer"
)

// runPrefix begins peerRecord.Run. Release 0.9 falls back to older protocols unless the record of
// every member begins with the field "run" and the first letter. The second letter says that the
// peer reads amendments.
const runPrefix = "ma"

// peerRecord announces that a peer has a Registry, and the peer's part in services and routes.
// Backends and Held are set only for encoding and after decoding. Otherwise the serviceIndex has them.
type peerRecord struct {
	// Run is random for each run of the peer. It is part of the keys of the peer's virtual addresses, because
	// on some buses the keys of a previous run stay in the map. It must be the first field; see runPrefix.
	Run        string        `json:"run,omitempty"`
	Unenforced string        `json:"unenforced,omitempty"` // the second field; see parseUnenforced
	Backends   []Backend     `json:"backends,omitempty"`
	Held       []heldAddr    `json:"held,omitempty"` // in the map, each address has its own key instead
	Routes     []offerRecord `json:"routes,omitempty"`
	Nickname   string        `json:"nickname,omitempty"` // only with Routes, to name a gateway that has left
	RouteLog   routeLog      `json:"routeLog,omitzero"`

	// Edition grows with each version of a record that may get amendments, or that takes them in.
	Edition uint64 `json:"edition,omitempty"`
	// Amended is the number of amendments that Backends includes. It is not zero only in the store.
	Amended int `json:"amended,omitempty"`
}

// isGateway reports whether the peer has routes, or has had some.
func (p peerRecord) isGateway() bool { return len(p.Routes)+len(p.RouteLog.Changes) > 0 }

// valid returns the record without its invalid entries.
func (p peerRecord) valid() peerRecord {
	p.Backends = slices.DeleteFunc(p.Backends, Backend.invalid)
	p.Held = slices.DeleteFunc(p.Held, heldAddr.invalid)
	p.Routes = validOffers(p.Routes)
	p.RouteLog = p.RouteLog.valid()
	return p
}

// parseUnenforced returns the field Unenforced of an encoded record. Only Run can precede that field,
// so it does not decode the backends, which may be many.
func parseUnenforced(value []byte) (reason string, ok bool) {
	d := json.NewDecoder(bytes.NewReader(value))
	if first, _ := d.Token(); first != json.Delim('{') {
		return "", false
	}

	for d.More() {
		key, err := d.Token()
		if key != "run" && key != "unenforced" {
			return "", err == nil
		}

		var text string
		if d.Decode(&text) != nil {
			return "", false
		}
		if key == "unenforced" {
			return text, true
		}
	}
	return "", true
}

// heldPrefix returns the prefix of the keys of a peer's virtual addresses. Each address has its own key, so that a
// change does not send the addresses of a day's ended services again.
func heldPrefix(name peer.Name, run string) string { return peerKey + name.String() + "/" + run + "/" }
