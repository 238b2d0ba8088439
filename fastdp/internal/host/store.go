package host

import (
	"encoding/json"
	"fmt"

	"github.com/overweave/overweave/fastdp/handover"
	"github.com/overweave/overweave/fastdp/internal/host/wiring"
	meshrecord "github.com/overweave/overweave/mesh/record"
)

// LoadWiring returns the record of the devices that previous runs have created. The store may be nil.
func LoadWiring(store meshrecord.Store) (w wiring.Wiring, err error) {
	if store == nil {
		return w, nil
	}

	data, err := store.Load(meshrecord.Devices)
	if err != nil {
		return w, fmt.Errorf("hostnet: load record %q: %w", meshrecord.Devices, err)
	}
	if len(data) == 0 {
		return w, nil
	}

	if err := json.Unmarshal(data, &w); err != nil {
		return w, fmt.Errorf("hostnet: record %q in Config.Store is damaged: %w; delete it, and start with the previous Mode and Bridge", meshrecord.Devices, err)
	}
	return w, nil
}

// SaveWiring replaces that record, unless the store is nil.
func SaveWiring(store meshrecord.Store, w wiring.Wiring) error {
	if store == nil {
		return nil
	}
	data, err := json.Marshal(w)
	if err != nil {
		return err
	}
	return store.Save(meshrecord.Devices, data)
}

// Handover returns the handover of a Host: the configured one, or else the one that comes with its store.
func Handover(configured *handover.Store, store meshrecord.Store) *handover.Store {
	if state, ok := store.(interface{ Handover() *handover.Store }); ok && configured == nil {
		return state.Handover()
	}
	return configured
}
