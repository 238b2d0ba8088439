package attach

import (
	"context"
	"errors"

	"github.com/overweave/overweave/fastdp/node/internal/adopt"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
)

// load fills the table with the records of previous runs, and derives everything from them. It handles
// all records at once, because the kernel already matches them.
func (m *Manager) load() error {
	records, unjoined, err := adopt.Complete(adopt.Config{
		Machine:   m.machine,
		Host:      m.cfg.Host,
		Networks:  m.cfg.Networks,
		LostRules: m.cfg.Rules.Lost(),
		Agreed:    func(id string) string { return m.Directory.Get(id).Encode() },
	}, m.cfg.Known)
	if err != nil {
		return err
	}
	m.reconciler.unjoined = unjoined

	for i := range records {
		records[i].CutOff = m.isCutOff(records[i])
	}
	if err := m.Table.load(records); err != nil {
		return err
	}

	if len(unjoined) == 0 && len(m.cfg.Strays.Addrs) == 0 {
		m.observeNetworks(m.cfg.OnNetworks)
	}

	m.Gateways.Load(records)
	m.Clients.Load(records)
	for _, att := range records {
		err = errors.Join(err, m.resume(att))
	}
	return err
}

// resume continues where the previous run has left a workload.
func (m *Manager) resume(att workload.Record) error {
	if err := m.Names.Replace(workload.Record{}, att); err != nil {
		m.cfg.Log.Warn("DNS name not restored", "attachment", att.ID, "err", err)
	}

	switch {
	case att.Phase == workload.Pending: // the previous run was killed before it had admitted the workload
		_, err := m.refresh(context.Background(), att)
		return err
	case isSuspended(att): // the host's repairs would bring the port up
		return m.cfg.Host.Suspend(att.Port, true)
	}
	return nil
}
