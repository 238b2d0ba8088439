package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/dns/dnsserver"
	"github.com/overweave/overweave/internal/bench/stats"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/peer"
)

// coreDNS is the server that ours is compared with. It is built from its source, once.
const coreDNS = "github.com/coredns/coredns@v1.12.4"

// dnsResult is what the DNS measurement prints: answered queries for each second of the server's processor time.
type dnsResult struct {
	Names int       `json:"names"`
	Ours  []float64 `json:"overweave"` // of each round
	Core  []float64 `json:"coredns"`
	Ratio float64   `json:"ratio"` // median of those round by round
}

type dnsOptions struct {
	names, rounds int
	seconds       int
	json          bool
	serve         string
}

// runDNS measures the DNS server with registered names next to CoreDNS with the same names in a zone file. Clients are dnsperf.
func runDNS(ctx context.Context, args []string, out io.Writer) error {
	var o dnsOptions
	fs := flag.NewFlagSet("dns", flag.ContinueOnError)
	fs.IntVar(&o.names, "names", 10000, "number of names")
	fs.IntVar(&o.rounds, "rounds", 5, "number of rounds; the medians of all are printed")
	fs.IntVar(&o.seconds, "seconds", 3, "how long each server is measured in each round")
	fs.BoolVar(&o.json, "json", false, "print one JSON object")
	fs.StringVar(&o.serve, "serve", "", "internal: serve the names at this address")
	if err := fs.Parse(args); err != nil {
		return err
	}
	if o.serve != "" {
		return serveNames(ctx, o)
	}
	r, err := measureDNS(ctx, o)
	if err != nil {
		return err
	}
	if o.json {
		return json.NewEncoder(out).Encode(r)
	}
	_, err = fmt.Fprintf(out, "%d names, answers per second of the server's processor time: %.0f, CoreDNS %.0f, ratio %.2f\n", r.Names, stats.Median(r.Ours), stats.Median(r.Core), r.Ratio)
	return err
}

func hostOf(i int) (name string, addr netip.Addr) {
	return fmt.Sprintf("host%d.weave.local.", i), netip.AddrFrom4([4]byte{10, 32, byte(i >> 8), byte(i)})
}

// serveNames runs the server with a table as the daemon has it.
func serveNames(ctx context.Context, o dnsOptions) error {
	router, err := mesh.New(mesh.Config{Name: peer.Random()})
	if err != nil {
		return err
	}
	table, err := dns.New(dns.Config{Bus: router, Domain: "weave.local."})
	if err != nil {
		return err
	}
	for i := range o.names {
		name, addr := hostOf(i)
		if err := table.Register(name, "bench", addr); err != nil {
			return err
		}
	}
	sockets, err := dnsserver.Listen(o.serve)
	if err != nil {
		return err
	}
	server, err := dnsserver.New(dnsserver.Config{Sockets: sockets, Zone: table})
	if err != nil {
		return err
	}
	return server.Run(ctx)
}

func measureDNS(ctx context.Context, o dnsOptions) (r dnsResult, err error) {
	client, err := lab.FindTool("dnsperf")
	if err != nil {
		return r, fmt.Errorf("%w (Debian has it in the package dnsperf)", err)
	}
	dir, err := os.MkdirTemp("", "overweave-bench-")
	if err != nil {
		return r, err
	}
	defer os.RemoveAll(dir)
	other, err := buildCoreDNS(ctx)
	if err == nil {
		err = writeZone(dir, o.names)
	}
	if err != nil {
		return r, err
	}
	self, err := os.Executable()
	if err != nil {
		return r, err
	}
	r.Names = o.names
	var ratios []float64
	for range o.rounds {
		ours, err := answersPerCPU(ctx, o, client, dir, "5301", exec.CommandContext(ctx, self, "dns", "--serve", "127.0.0.1:5301", "--names", strconv.Itoa(o.names)))
		if err != nil {
			return r, err
		}
		core, err := answersPerCPU(ctx, o, client, dir, "5302", exec.CommandContext(ctx, other, "-quiet", "-conf", filepath.Join(dir, "Corefile")))
		if err != nil {
			return r, fmt.Errorf("CoreDNS: %w", err)
		}
		r.Ours, r.Core, ratios = append(r.Ours, ours), append(r.Core, core), append(ratios, ours/core)
	}
	r.Ratio = stats.Median(ratios)
	return r, nil
}

func buildCoreDNS(ctx context.Context) (string, error) {
	toolbox, err := lab.Toolbox()
	if err != nil {
		return "", err
	}
	bin := filepath.Join(filepath.Dir(toolbox), "bench")
	program := filepath.Join(bin, "coredns")
	if _, err := os.Stat(program); err == nil {
		return program, nil
	}
	cmd := exec.CommandContext(ctx, "go", "install", coreDNS)
	cmd.Env = append(os.Environ(), "GOBIN="+bin, "GOFLAGS=-mod=mod")
	cmd.Dir = os.TempDir()
	if text, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("building %s: %w: %s", coreDNS, err, text)
	}
	return program, nil
}

// writeZone writes the files for CoreDNS, and the queries.
func writeZone(dir string, names int) error {
	zone := "$ORIGIN weave.local.\n@ 1 IN SOA ns hostmaster 1 3600 600 86400 1\n@ 1 IN NS ns\nns 1 IN A 127.0.0.1\n"
	var queries strings.Builder
	var records strings.Builder
	for i := range names {
		name, addr := hostOf(i)
		fmt.Fprintf(&records, "%s 1 IN A %s\n", name, addr)
		fmt.Fprintf(&queries, "%s A\n", name)
	}
	config := fmt.Sprintf("weave.local:5302 {\n\tbind 127.0.0.1\n\tfile %s\n}\n", filepath.Join(dir, "zone"))
	return errors.Join(
		os.WriteFile(filepath.Join(dir, "zone"), []byte(zone+records.String()), 0o600),
		os.WriteFile(filepath.Join(dir, "queries"), []byte(queries.String()), 0o600),
		os.WriteFile(filepath.Join(dir, "Corefile"), []byte(config), 0o600))
}

var answered = regexp.MustCompile(`Queries completed:\s+(\d+)`)

// answersPerCPU starts a server, sends queries, and returns the answers for each second of its processor time.
func answersPerCPU(ctx context.Context, o dnsOptions, client, dir, port string, server *exec.Cmd) (float64, error) {
	if err := server.Start(); err != nil {
		return 0, err
	}
	defer func() {
		_ = server.Process.Kill()
		_ = server.Wait()
	}()
	send := func(seconds int) (float64, error) {
		cmd := exec.CommandContext(ctx, client, "-s", "127.0.0.1", "-p", port, "-d", filepath.Join(dir, "queries"), "-l", strconv.Itoa(seconds), "-c", "10")
		text, err := cmd.CombinedOutput()
		match := answered.FindSubmatch(text)
		if err != nil || match == nil {
			return 0, fmt.Errorf("dnsperf: %w: %s", err, text)
		}
		return strconv.ParseFloat(string(match[1]), 64)
	}
	if _, err := send(1); err != nil { // until it has read its names
		return 0, err
	}
	pid := server.Process.Pid
	before, err := processCPU(pid)
	if err != nil {
		return 0, err
	}
	n, err := send(o.seconds)
	if err != nil {
		return 0, err
	}
	after, err := processCPU(pid)
	return n / (after - before).Seconds(), err
}
