package mesh

import (
	"errors"
	"log/slog"
	"time"

	"github.com/overweave/overweave/mesh/internal/admit"
	"github.com/overweave/overweave/mesh/internal/reason"
)

// maxEnded is how many ended connections Status lists.
const maxEnded = 16

// history remembers connections that have ended. It belongs to the loop.
type history struct {
	log          *slog.Logger
	ended        []EndedStatus // oldest first
	terminations uint64        // includes failed attempts
	refusals     admit.Refusals
}

// record adds a connection that has ended.
func (h *history) record(n *neighbour, err error) {
	if errors.Is(err, reason.Self) {
		return
	}
	h.terminations++
	st := EndedStatus{Address: n.Remote, Outbound: n.Outbound, At: time.Now(), Reason: err.Error(), Err: err}
	if n.Session != nil {
		st.Name = n.name()
	}
	if reason.Refused(err) && h.refusals.Due(n.Remote.Addr(), st.At) {
		h.log.Info("peer refused", "addr", n.Remote, "err", err)
	}
	h.ended = append(h.ended, st)
	if len(h.ended) > maxEnded {
		h.ended = h.ended[1:]
	}
}
