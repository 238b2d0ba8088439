package trace

import (
	"context"
	"strings"

	"github.com/overweave/overweave/internal/format/input"
)

// locateFrom is like locate, but looks for a short name in the sender's named network first, as DNS does.
func (a *Agent) locateFrom(ctx context.Context, from Endpoint, text string) (Endpoint, error) {
	if text = input.Trim(text); from.Network != "" && !strings.ContainsAny(text, ".:") {
		if e, err := a.locate(ctx, text+"."+from.Network); err == nil {
			return e, nil
		}
	}
	return a.locate(ctx, text)
}

func networkOf(e Endpoint) string {
	if e.Network == "" {
		return "the default network"
	}
	return "network " + e.Network
}
