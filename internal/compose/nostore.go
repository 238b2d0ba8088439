package compose

import (
	"github.com/overweave/overweave/internal/link/optional"
	"github.com/overweave/overweave/ipam"
)

// noStore is the store of a station or node that keeps no files. A station's address ends with its
// process, and a node adopts the addresses of its running workloads.
type noStore struct{}

var _ optional.NoStore = noStore{}

func (noStore) Load() (ipam.Saved, error) { return ipam.Saved{}, nil }
func (noStore) Commit(ipam.Change) error  { return nil }
func (noStore) StoresNothing()            {}

// orNoStore returns store, or a noStore if store is nil.
func orNoStore(store ipam.Store) ipam.Store {
	if store == nil {
		return noStore{}
	}
	return store
}
