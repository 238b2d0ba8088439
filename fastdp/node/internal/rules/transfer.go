package rules

import (
	"net/netip"
	"time"

	"github.com/overweave/overweave/dns/screen"
	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/internal/host/gate"
	"github.com/overweave/overweave/fastdp/node/internal/rules/answers"
)

// An Answer is a [screen.Record] that a workload may have cached. Hosts exchange it as JSON when the workload moves.
type Answer struct {
	Name    string        `json:"name"`
	Addr    netip.Addr    `json:"addr,omitzero"`
	Target  string        `json:"target,omitempty"`
	Subtree bool          `json:"subtree,omitempty"`
	TTL     time.Duration `json:"ttl"` // the remaining time, because the hosts' clocks may differ
}

// Answers is a copy of the history of a port.
type Answers []answers.Record

// AnswersOf returns what the resolver has told the workload at a port, which may be parked.
func (m *Manager) AnswersOf(port string) Answers {
	h := m.histories.find(port)
	if h == nil {
		return nil
	}
	return h.latest(h.isRestricted(), answers.MaxWithAliases)
}

// Valid returns the answers that have not expired.
func (a Answers) Valid() (list []Answer) {
	for _, r := range a {
		if ttl := time.Until(r.Expires); ttl > 0 {
			list = append(list, Answer{r.Name, r.Addr, r.Target, r.Subtree, ttl})
		}
	}
	return list
}

// AdoptAnswers treats answers as if this host's resolver had given them to the workload at a port.
func (m *Manager) AdoptAnswers(port string, list []Answer) error {
	var records []screen.Record
	for _, a := range list {
		if a.Name != "" && a.Addr.IsValid() == (a.Target == "") {
			records = append(records, screen.Record(a))
		}
	}
	if len(records) == 0 {
		return nil
	}
	return m.learn(port, m.histories.of(port), records, false)
}

// Keeps reports whether the lists of this host let a connection continue that was opened on another host.
func (m *Manager) Keeps(c allow.Connection) bool {
	return m.judge(gate.Flow{Connection: c, Replied: true}, nil) != gate.End
}
