package kubernetes

import (
	"context"
	"fmt"
	"net/netip"

	"github.com/overweave/overweave/examples/weaver/internal/trace"
	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/internal/format/input"
)

// Tracer runs a trace.
type Tracer = func(context.Context, trace.Request) (trace.Result, error)

// TraceServices extends a tracer to Service addresses, which it replaces with the first backend.
func (f *Feature) TraceServices(next Tracer) Tracer {
	return func(ctx context.Context, r trace.Request) (trace.Result, error) {
		addr, err := netip.ParseAddr(input.Trim(r.To))
		if f.cfg.Backends == nil || err != nil || f.core.Config().Range.Contains(addr) || f.core.Pools().Range6().Contains(addr) {
			return next(ctx, r)
		}
		service, backends, err := f.cfg.Backends(ctx, policy.Connection{Destination: addr, Protocol: policy.Protocol(r.Number), Port: r.Port})
		switch {
		case service != "" && r.Port == 0:
			return trace.Result{}, fmt.Errorf("%s is the Service %s, which answers only on its ports; add tcp/PORT or udp/PORT", addr, service)
		case service != "" && err != nil:
			return trace.Result{}, err
		case service == "":
			result, errTrace := next(ctx, r)
			if errTrace != nil && err != nil {
				errTrace = fmt.Errorf("%w; %w", errTrace, err)
			}
			return result, errTrace
		}
		r.To, r.Port = backends[0].Destination.String(), backends[0].Port
		result, err := next(ctx, r)
		result.Summary += fmt.Sprintf(" (backend 1 of %d of the Service %s; kube-proxy's translation was not tested)", len(backends), service)
		return result, err
	}
}
