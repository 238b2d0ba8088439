package node

import (
	"bytes"
	"encoding/json"

	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/mesh/record"
)

// routerRecords is the router's [record.Store]. It adds the wrappers that two of the records have in the
// state file. It is never nil, so a node without files announces its stop too.
type routerRecords struct{ *Node }

// restartRecord is what a node stores for its next run when it stops in order.
type restartRecord struct {
	Boot string          `json:"boot"`
	Mesh json.RawMessage `json:"mesh"` // from mesh.Router.PrepareRestart
}

func (r routerRecords) Load(key record.Key) ([]byte, error) {
	switch key {
	case record.AddressBook:
		return r.targets.LoadAddressBook(r.identity.Name)

	case record.Restart:
		var last restartRecord
		r.store.Get(store.KeyRestart, &last)
		if last.Boot != r.machine.BootID() || string(last.Mesh) == "null" {
			return nil, nil
		}
		return last.Mesh, nil
	}
	return r.store.Load(key)
}

func (r routerRecords) Save(key record.Key, data []byte) error {
	switch key {
	case record.AddressBook:
		return r.targets.SaveAddressBook(data)

	case record.Restart:
		// Other hosts hold their frames during a restart, so the write overlaps with the stop or the start of
		// the engines. The record only has to outlive the process, and closing the store flushes it.
		var next restartRecord
		if len(data) > 0 {
			next = restartRecord{Boot: r.machine.BootID(), Mesh: bytes.Clone(data)}
		}
		r.store.SetLater(store.KeyRestart, next)
		return nil
	}
	return r.store.Save(key, data)
}
