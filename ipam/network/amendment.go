package network

import (
	"encoding/json"
	"slices"
	"strconv"

	"github.com/overweave/overweave/mesh/peer"
)

// amendmentInfix separates the keys of amendments from the keys of virtual addresses.
const amendmentInfix = "amendment/"

// An amendment changes the backends in a large record, so that one change does not send all
// backends again. The amendments of each edition of a record are numbered from 0, and take effect
// in that order. A receiver therefore sees only lists of backends that the peer has really had.
type amendment struct {
	Edition uint64    `json:"edition,omitempty"` // of the record that it changes
	Removed []Backend `json:"removed,omitempty"`
	Added   []Backend `json:"added,omitempty"`
}

func amendmentKey(name peer.Name, run string, number int) string {
	return heldPrefix(name, run) + amendmentInfix + strconv.Itoa(number)
}

// parseAmendment decodes an amendment, and omits its invalid backends.
func parseAmendment(value []byte) (a amendment, ok bool) {
	if json.Unmarshal(value, &a) != nil {
		return amendment{}, false
	}

	a.Added = slices.DeleteFunc(a.Added, Backend.invalid)
	return a, true
}

// readAmendments reads the amendments that follow the record.Amended amendments of a peer's record,
// and advances that number. It sets the added backends in a map to true, and the removed backends to false.
func (c *cluster) readAmendments(name peer.Name, record *peerRecord, backends map[Backend]bool) {
	for ; ; record.Amended++ {
		value, _ := c.records.Get(amendmentKey(name, record.Run, record.Amended))
		a, ok := parseAmendment(value)
		if !ok || a.Edition != record.Edition {
			return
		}

		for _, b := range a.Removed {
			backends[b] = false
		}
		for _, b := range a.Added {
			backends[b] = true
		}
	}
}
