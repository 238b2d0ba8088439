// Package bugreport writes an archive to attach to a bug report. It contains the state, log and
// events of daemons and the network configuration of their hosts, but no passwords or keys.
// Addresses can be anonymized.
package bugreport

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"sync"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/escape"
	"github.com/overweave/overweave/examples/weaver/internal/events"
	"github.com/overweave/overweave/examples/weaver/internal/status"
)

// Contents are the parts of a report that come from a daemon.
type Contents struct {
	Report api.Report
	Events []events.Event
	Log    string // the most recent lines
}

// Files maps file names to contents, for one host.
type Files map[string][]byte

// commands describe the network of a host. None of them prints keys. Those that are not installed are left out.
var commands = []string{
	"ip -details -statistics address", "ip route show table all", "ip rule", "ip neighbour", "ip xfrm policy", "bridge -details link", "nft list ruleset",
	"iptables-legacy-save", "sysctl net.ipv4.ip_forward net.ipv4.conf.all.rp_filter net.bridge.bridge-nf-call-iptables", "uname -a", "cat /proc/net/dev", "cat /proc/net/softnet_stat",
}

// commandTime limits all commands together. A host that asks for the files waits for [rpc.AnswerTime].
const commandTime = 3 * time.Second

// Host returns the files that describe this host's network configuration. If key is not nil,
// addresses are replaced with pseudonyms; the same key always produces the same pseudonyms.
func Host(ctx context.Context, key []byte) Files {
	ctx, cancel := context.WithTimeout(ctx, commandTime)
	defer cancel()
	outputs := make([][]byte, len(commands))
	var running sync.WaitGroup
	for i, line := range commands {
		running.Go(func() { outputs[i] = run(ctx, line) })
	}
	running.Wait()
	return Files{"network.txt": anonymizer{key}.replace(bytes.Join(outputs, nil))}
}

// run returns a command line with its output, or nothing if the program is not installed.
func run(ctx context.Context, line string) []byte {
	words := strings.Fields(line)
	if _, err := exec.LookPath(words[0]); err != nil {
		return nil
	}
	out, err := exec.CommandContext(ctx, words[0], words[1:]...).CombinedOutput()
	if err != nil {
		out = fmt.Appendln(out, err)
	}
	return fmt.Appendf(nil, "$ %s\n%s\n", line, out)
}

// Daemon returns the files that describe a daemon. The key has the same meaning as for [Host].
func Daemon(c Contents, key []byte) Files {
	a := anonymizer{key}
	report, err := json.MarshalIndent(c.Report, "", " ")
	if err != nil {
		report = []byte(err.Error())
	}
	var list bytes.Buffer
	for _, e := range c.Events {
		_ = json.NewEncoder(&list).Encode(e) // plain data
	}
	return Files{
		"report.json": a.replace(report), "events.jsonl": a.replace(list.Bytes()), "log.txt": a.replace([]byte(c.Log)), "status.txt": a.replace([]byte(status.Summary(c.Report))),
	}
}

// Write writes a gzipped tar archive with one directory per host. It escapes control characters in
// the files and their names, since both may come from other hosts.
func Write(out io.Writer, hosts map[string]Files) error {
	zip := gzip.NewWriter(out)
	archive := tar.NewWriter(zip)
	now := time.Now()
	for host, files := range hosts {
		for name, data := range files {
			data := []byte(escape.Text(string(data))) // names and contents may come from other hosts
			header := &tar.Header{Name: folder(host) + "/" + pathElement(name, "file"), Mode: 0o600, Size: int64(len(data)), ModTime: now, Format: tar.FormatPAX}
			if err := archive.WriteHeader(header); err != nil {
				return err
			}
			if _, err := archive.Write(data); err != nil {
				return err
			}
		}
	}
	if err := archive.Close(); err != nil {
		return err
	}
	return zip.Close()
}

// folder returns the name of a host's directory in the archive.
func folder(host string) string { return pathElement(host, "host") }

// pathElement turns any text into a file name that is valid on all systems and cannot point outside
// its directory. It returns fallback if nothing usable is left.
func pathElement(name, fallback string) string {
	name = strings.Map(func(r rune) rune {
		if strings.ContainsRune(`/\:*?"<>|`, r) {
			return '_'
		}
		return r
	}, escape.Line(name))
	if strings.Trim(name, ". ") == "" {
		return fallback
	}
	return name
}

// FileName returns the default name of an archive created at the given time.
func FileName(now time.Time) string {
	host, _ := os.Hostname()
	return fmt.Sprintf("weaver-report-%s-%s.tar.gz", folder(host), now.Format("20060102-150405"))
}
