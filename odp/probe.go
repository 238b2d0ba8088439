package odp

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"syscall"

	"github.com/overweave/overweave/odp/internal/nla"
)

// Probe tests whether the kernel supports a feature. It returns nil if the feature is supported, an
// [UnsupportedError] if it is not, and a different error if the test was inconclusive. The Conn
// caches conclusive results.
//
// Actions and keys are tested in the datapath dp. The test does not affect any packets, and it
// removes its temporary flow or datapath unless the Conn is closed first.
func (c *Conn) Probe(ctx context.Context, dp Index, f Feature) error {
	c.probedMu.Lock()
	has, known := c.probed[f]
	c.probedMu.Unlock()
	if !known {
		err := c.try(ctx, dp, f)
		if err != nil && !refused(err) && !errors.Is(err, ErrNotSupported) {
			return err
		}
		has = err == nil
		c.rememberProbe(f, has)
	}
	if has {
		return nil
	}
	return c.unsupported(f, nil)
}

func (c *Conn) rememberProbe(f Feature, supported bool) {
	c.probedMu.Lock()
	defer c.probedMu.Unlock()
	if c.probed == nil {
		c.probed = map[Feature]bool{}
	}
	c.probed[f] = supported
}

// refused reports whether an error is one that kernels return for unknown attributes.
func refused(err error) bool {
	return errors.Is(err, syscall.EINVAL) || errors.Is(err, syscall.EOPNOTSUPP)
}

func (c *Conn) unsupported(f Feature, cause error) error {
	name, since := f.about()
	return &UnsupportedError{Feature: name, Since: since, Kernel: kernelRelease(c.sock), Err: cause}
}

func (c *Conn) try(ctx context.Context, dp Index, f Feature) error {
	switch f {
	case FeatureMeters:
		return c.present(c.families.meter, f)
	case FeatureCTLimit:
		return c.present(c.families.limit, f)
	case FeatureUFID:
		return c.tryIdentifier(ctx, dp)
	case FeatureHashSymL4:
		return c.tryAction(ctx, dp, Hash{Algorithm: HashSymL4})
	case FeatureNAT:
		return c.tryAction(ctx, dp, CT{NAT: &NAT{}})
	case FeaturePerCPU:
		return c.tryUserFeature(ctx, PerCPU)
	}
	switch n := uint16(f & 0xff); f &^ 0xff {
	case featureAction:
		if a := exampleAction(n); a != nil {
			return c.tryAction(ctx, dp, a)
		}
	case featureKey:
		if k := exampleKey(n); k != nil {
			return c.tryFlow(ctx, dp, probeMatch(k))
		}
	case featureUserBits:
		return c.tryUserFeature(ctx, Features(f-featureUserBits))
	}
	return fmt.Errorf("odp: %s cannot be probed", f)
}

func (c *Conn) present(f family, feature Feature) error {
	if f.id == 0 {
		return c.unsupported(feature, nil)
	}
	return nil
}

// tryAction lets the kernel validate an action without running it: in a sample action with probability 0.
func (c *Conn) tryAction(ctx context.Context, dp Index, a Action) error {
	frame := make([]byte, 60)
	copy(frame[12:], []byte{0x08, 0x00, 0x45, 0, 0, 46, 0, 0, 0, 0, 64, ProtoUDP})
	return c.do(ctx, "probe", c.executeRequest(dp, Execute{Packet: frame, Actions: []Action{Sample{Actions: []Action{a}}}, probe: true}), nil)
}

// tryIdentifier requests a flow by its UFID alone. Kernels without UFIDs refuse this because the key is missing.
func (c *Conn) tryIdentifier(ctx context.Context, dp Index) error {
	_, err := c.GetFlow(ctx, dp, Flow{UFID: "\x00overweave-probe"})
	if errors.Is(err, syscall.ENOENT) {
		return nil
	}
	return err
}

// tryFlow creates and deletes a flow that no packet can match.
func (c *Conn) tryFlow(ctx context.Context, dp Index, m Match) error {
	f := Flow{Match: m}
	r := request{family: c.families.flow, cmd: cmdNew, flags: flagCreate, dp: dp, body: func(e *nla.Encoder) {
		f.appendTo(e)
		e.Flag(flowProbe)
	}}
	err := c.do(ctx, "probe", r, nil)
	if errors.Is(err, syscall.EEXIST) {
		err = nil // another probe runs at the same time
	}
	if err == nil || errors.Is(err, ErrUnknownOutcome) {
		_, _ = c.DeleteFlow(context.WithoutCancel(ctx), dp, f)
	}
	return err
}

// probeMatch returns a match with a recirculation ID that is not in use.
func probeMatch(k Key) Match {
	m := Match{Exact(RecircID(0xfffffffe)), Exact(InPort(65534))}
	switch k := k.(type) {
	case IPv6ExtHdrs:
		return append(m, Exact(TypeIPv6), Exact(k))
	case CTTupleIPv4:
		return append(m, Exact(TypeIPv4), Exact(CTState(0)), Exact(k))
	case CTTupleIPv6:
		return append(m, Exact(TypeIPv6), Exact(CTState(0)), Exact(k))
	case NSH:
		return append(m, Exact(TypeNSH), Exact(k))
	case MPLS:
		return append(m, Exact(TypeMPLS), Exact(k))
	case CTState, CTZone, CTMark, CTLabels:
		return append(m, Exact(k))
	}
	return m
}

func exampleKey(n uint16) Key {
	for _, k := range []Key{
		IPv6ExtHdrs(0), CTTupleIPv4{}, CTTupleIPv6{}, NSH{MDType: 1}, MPLS{0x100}, CTState(0), CTZone(0), CTMark(0), CTLabels{},
	} {
		if k.keyType() == n {
			return k
		}
	}
	return nil
}

// exampleAction returns an action with the given type. Every kernel that supports the type accepts it for an IPv4 packet.
func exampleAction(n uint16) Action {
	for _, a := range []Action{
		Output(1), Recirc(1), Hash{}, PushVLAN{Type: TypeVLAN}, PopVLAN{}, PushMPLS{Type: TypeMPLS, Entry: 0x100},
		AddMPLS{Type: TypeMPLS, Entry: 0x100}, CT{}, Trunc(64), PopEth{}, CTClear{}, PushNSH{MDType: 1, TTL: 63, NextProto: 3},
		Meter(1), Clone{Output(1)}, CheckPktLen{Len: 100}, DecTTL{}, Drop(0), PSample{Group: 1}, Sample{}, Userspace{PID: 1},
		SetBits(SkbMark(0), SkbMark(1)), Set{SkbMark(0)},
	} {
		if a.actionType() == n {
			return a
		}
	}
	return nil
}

// tryUserFeature creates a temporary datapath with a user feature.
func (c *Conn) tryUserFeature(ctx context.Context, f Features) error {
	spec := DatapathSpec{Name: fmt.Sprintf("odp-%08x", rand.Uint32()), Features: f, UpcallPIDs: []uint32{c.sock.Port()}}
	d, err := c.datapath(ctx, "probe", spec.request())
	gone := c.do(context.WithoutCancel(ctx), "probe", request{family: c.families.datapath, cmd: cmdDel, body: func(e *nla.Encoder) {
		e.String(dpName, spec.Name) // the datapath may exist even if the answer was an error
	}}, nil)
	switch {
	case err != nil:
		return err
	case d.Features != f:
		return c.unsupported(featureUserBits+Feature(f), nil)
	}
	return gone
}

// explainFeatures returns an [UnsupportedError] if the kernel refused a request because it lacks one of the user features, else
// err.
func (c *Conn) explainFeatures(ctx context.Context, f Features, err error) error {
	if !errors.Is(err, syscall.EOPNOTSUPP) {
		return err
	}
	var wanted []Feature
	for bit := Unaligned; bit <= PerCPU; bit <<= 1 {
		switch {
		case f&bit == 0:
		case bit == PerCPU:
			wanted = append(wanted, FeaturePerCPU)
		default:
			wanted = append(wanted, featureUserBits+Feature(bit))
		}
	}
	return c.explain(ctx, 0, wanted, err)
}

// explain returns an [UnsupportedError] if the kernel refused a request because it lacks one of the features, else err.
func (c *Conn) explain(ctx context.Context, dp Index, wanted []Feature, err error) error {
	for _, feature := range wanted {
		if probe := c.Probe(ctx, dp, feature); errors.Is(probe, ErrNotSupported) {
			return c.unsupported(feature, err)
		}
	}
	return err
}

// features returns the features that a flow needs and that can be probed.
func (f Flow) features() (out []Feature) {
	for _, field := range f.Match {
		if k := field.value; k != nil && exampleKey(k.keyType()) != nil {
			out = append(out, FeatureOfKey(k))
		}
	}
	return appendFeaturesOf(out, f.Actions)
}

// features returns the features that a CT action needs besides CT itself. They depend on the kernel's configuration.
func (a CT) features() (out []Feature) {
	if a.Zone != 0 {
		out = append(out, FeatureOfKey(CTZone(0)))
	}
	if a.MarkMask != 0 {
		out = append(out, FeatureOfKey(CTMark(0)))
	}
	if a.LabelsMask != (CTLabels{}) {
		out = append(out, FeatureOfKey(CTLabels{}))
	}
	if a.NAT != nil {
		out = append(out, FeatureNAT)
	}
	return out
}

func appendFeaturesOf(out []Feature, list []Action) []Feature {
	for _, a := range list {
		if ct, ok := a.(CT); ok {
			out = append(out, ct.features()...)
		}
		if _, since := actionAbout(a.actionType()); since != "" && exampleAction(a.actionType()) != nil {
			out = append(out, FeatureOfAction(a))
		}
		switch a := a.(type) {
		case Sample:
			out = appendFeaturesOf(out, a.Actions)
		case Clone:
			out = appendFeaturesOf(out, a)
		case DecTTL:
			out = appendFeaturesOf(out, a)
		case CheckPktLen:
			out = appendFeaturesOf(appendFeaturesOf(out, a.Greater), a.LessEqual)
		}
	}
	return out
}
