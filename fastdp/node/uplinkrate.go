package node

import (
	"fmt"
	"slices"
	"strings"

	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/internal/format/bitrate"
	"github.com/overweave/overweave/sleeve"
)

// checkUplinkRate returns an error if the rate is out of range, or if no overlay could apply it.
func (s *Settings) checkUplinkRate(terms nodeext.Terms) error {
	if s.UplinkRate == 0 {
		return nil
	}

	rate := terms.Of(nodeext.TermUplinkRate)
	if err := bitrate.Check(s.UplinkRate); err != nil {
		return fmt.Errorf("%s: %w", rate, err)
	}

	isSleeve := func(name string) bool { return strings.HasPrefix(name, sleeve.Name) }
	if len(s.Overlays) > 0 && !slices.ContainsFunc(s.Overlays, isSleeve) {
		return fmt.Errorf("%s can pace only sleeve2 and sleeve; add one of them to %s", rate, terms.Of(nodeext.TermOverlays))
	}
	return nil
}

// pacingNote returns why the host sends no frames into kernel tunnels, or an empty string.
func (s *Settings) pacingNote(terms nodeext.Terms) string {
	if s.UplinkRate == 0 {
		return ""
	}
	return fmt.Sprintf("%s paces traffic at %s, so kernel tunnels only receive", terms.Of(nodeext.TermUplinkRate), bitrate.Format(s.UplinkRate))
}
