package main

import (
	"context"
	"crypto/ecdh"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/netip"
	"os"
	"path/filepath"

	"github.com/overweave/overweave/internal/bench/stats"
	"github.com/overweave/overweave/internal/lab"
)

// stationFigures are those of one round, in the order in which hosts.stream returns them.
var stationFigures = []figure{
	{name: "stream", unit: "Gbit/s", about: "one TCP stream between the programs"},
	{name: "memory", unit: "MiB", about: "resident memory of the larger process after the stream", smaller: true},
	{name: "idle", unit: "MiB", about: "resident memory of the dialling process before the stream", smaller: true},
	{name: "first byte", unit: "ms", about: "from the start of the stack to the first received byte", smaller: true},
	{name: "cpu", unit: "s/GB", about: "CPU time of both processes per gigabyte of the stream", smaller: true},
}

// runStation measures two programs with TCP/IP stacks of their own on two hosts: package station next to the netstack of
// wireguard-go. Each round has new processes, one kind after the other.
func runStation(ctx context.Context, args []string, out io.Writer) error {
	var o sleeveOptions
	fs := flag.NewFlagSet("station", flag.ContinueOnError)
	fs.IntVar(&o.rounds, "rounds", 5, "number of rounds; the medians of all are printed")
	fs.Float64Var(&o.seconds, "seconds", 3, "how long the stream is measured in each round")
	fs.StringVar(&o.profile, "profile", "", "write CPU profiles of the programs to this folder, which costs a little")
	fs.BoolVar(&o.json, "json", false, "print one JSON object")
	if err := fs.Parse(args); err != nil {
		return err
	}
	if o.rounds < 1 || o.seconds <= 0 || o.seconds > 3600 {
		return errors.New("station: want --rounds of at least 1, --seconds above 0 and up to 3600")
	}
	if code, done, err := lab.Reexec(); err != nil {
		return err
	} else if done {
		os.Exit(code)
	}
	res, err := measureStations(ctx, o)
	if err != nil {
		return err
	}
	if o.json {
		return json.NewEncoder(out).Encode(res)
	}
	return res.print(out)
}

func measureStations(ctx context.Context, o sleeveOptions) (res *sleeveResult, err error) {
	if o.profile != "" {
		if err := os.MkdirAll(o.profile, 0o777); err != nil {
			return nil, err
		}
	}
	p := &pair{underlay: [2]netip.Addr{netip.MustParseAddr("10.99.0.1"), netip.MustParseAddr("10.99.0.2")}}
	defer func() { err = errors.Join(err, p.Close()) }()
	if err := p.hostsAndLink(); err != nil {
		return nil, err
	}
	res = newSleeveResult(o)
	res.legend = stationFigures
	kinds := []struct {
		mode  mode
		hosts func(*pair) ([2]hostConfig, error)
	}{
		{mode{name: reference, about: "wireguard-go and its netstack"}, wireGuardHosts},
		{mode{name: tailscale, about: "Tailscale's fork of wireguard-go, with the same netstack"}, tailscaleHosts},
		{mode{name: "station", about: "package station, encrypted"}, stationHosts},
	}
	for _, k := range kinds {
		res.Modes = append(res.Modes, newModeResult(&pair{mode: k.mode, mtu: underlayMTU}, stationFigures))
	}
	for round := range o.rounds {
		for i := range kinds {
			i = (i + round) % len(kinds)
			hosts, err := kinds[i].hosts(p)
			if err != nil {
				return nil, err
			}
			values, err := p.streamBetween(ctx, hosts, o, kinds[i].mode.name)
			if ctx.Err() != nil {
				return nil, context.Cause(ctx)
			}
			for f := range stationFigures {
				res.Modes[i].Figures[f].add(values[f], err)
			}
		}
	}
	res.summarize()
	return res, nil
}

func stationHosts(p *pair) (h [2]hostConfig, err error) {
	for i := range h {
		h[i] = hostConfig{Underlay: p.underlay[i], Peer: p.underlay[1-i], Password: "a password of the bench"}
	}
	return h, nil
}

func wireGuardHosts(p *pair) (h [2]hostConfig, err error) {
	var keys [2]*ecdh.PrivateKey
	for i := range keys {
		if keys[i], err = ecdh.X25519().GenerateKey(rand.Reader); err != nil {
			return h, err
		}
	}
	for i := range h {
		h[i].Local = netip.AddrFrom4([4]byte{10, 46, 0, byte(i + 1)})
		h[i].WireGuard = &wireGuardConfig{
			PrivateKey: hex.EncodeToString(keys[i].Bytes()), PeerKey: hex.EncodeToString(keys[1-i].PublicKey().Bytes()),
			Port: 51820, Peer: netip.AddrPortFrom(p.underlay[1-i], 51820), Allowed: netip.MustParsePrefix("10.46.0.0/24"),
		}
	}
	return h, nil
}

func tailscaleHosts(p *pair) (h [2]hostConfig, err error) {
	if h, err = wireGuardHosts(p); err == nil {
		h[0].WireGuard.Tailscale, h[1].WireGuard.Tailscale = true, true
	}
	return h, err
}

// streamBetween starts a receiver and a sender, and returns the figures of one round.
func (p *pair) streamBetween(ctx context.Context, c [2]hostConfig, o sleeveOptions, name string) (values [5]float64, err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, o.window()+warmUp+figureGrace, fmt.Errorf("no figures within %s", figureGrace))
	defer cancel()
	if o.profile != "" {
		for i := range c {
			c[i].Profile = filepath.Join(o.profile, fmt.Sprintf("%s-host%d.pprof", name, i+1))
		}
	}
	c[0].Receiver = receiverConfig{WarmUp: warmUp, Window: o.window()}
	receiver, err := startChild(ctx, p.hosts[0].Namespace, "host", c[0])
	if err != nil {
		return values, err
	}
	defer func() { err = errors.Join(err, receiver.stop()) }()
	var at listening
	if err := receiver.next(&at); err != nil {
		return values, err
	}
	c[1].To = at.At
	sender, err := startChild(ctx, p.hosts[1].Namespace, "host", c[1])
	if err != nil {
		return values, err
	}
	defer func() { err = errors.Join(err, sender.stop()) }()
	var start begun
	if err := sender.next(&start); err != nil {
		return values, err
	}
	both := []*child{receiver, sender}
	before := cpuTime(both)
	var got received
	if err := receiver.next(&got); err != nil {
		return values, err
	}
	cost := (cpuTime(both) - before).Seconds() / (float64(got.Total) / 1e9)
	var memory float64
	for _, child := range both {
		m, err := stats.MemoryMiB(child.cmd.Process.Pid, "VmRSS")
		if err != nil {
			return values, err
		}
		memory = max(memory, m)
	}
	return [5]float64{float64(got.Bytes) * 8 / got.Seconds / 1e9, memory, start.Idle, start.FirstByte, cost}, nil
}
