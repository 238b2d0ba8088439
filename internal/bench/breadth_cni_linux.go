package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/toolbox"
)

// A cniSite holds the state of a breadthSite's CNI calls.
type cniSite struct {
	reference *lab.Host // has as many workloads as the measured host; nil before the first call
	result    string    // of the last ADD
}

// A pluginMaker returns a plugin that is ready to be called. The error wraps errLeftOut if the plugin is not installed.
type pluginMaker func(context.Context) (cniPlugin, error)

func (s *breadthSite) cniCycles() []cycle {
	network, addresses := s.ownPlugin("weave-net"), s.ownPlugin("weave-ipam")
	lifecycle := func(prefix string, own pluginMaker, peerName string) cycle {
		var ours, theirs []step
		for _, verb := range []string{"ADD", "CHECK", "DEL"} {
			peer := peerName + " " + verb
			ours = append(ours, step{item(prefix + verb).beside(peer), s.callPlugin(own, verb, "")})
			theirs = append(theirs, step{peerOp(peer), s.callPlugin(s.referencePlugin(peerName), verb, "")})
		}
		return changes(append(ours, theirs...)...)
	}

	return []cycle{
		lifecycle("CNI ", network, "bridge"),
		lifecycle("CNI weave-ipam ", addresses, "host-local"),
		reads(item("CNI STATUS"), s.callPlugin(network, "STATUS", "")),
		reads(item("CNI VERSION"), s.callPlugin(network, "VERSION", "")),
		reads(listing("CNI GC"), s.callPlugin(network, "GC", `, "cni.dev/valid-attachments": []`)),
	}
}

// callPlugin returns an action that calls a plugin for the spare namespace.
func (s *breadthSite) callPlugin(newPlugin pluginMaker, verb, more string) action {
	return func(ctx context.Context) (effort, error) {
		plugin, err := newPlugin(ctx)
		if errors.Is(err, errLeftOut) {
			return effort{}, nil
		} else if err != nil {
			return effort{}, err
		}

		config := more
		if verb == "CHECK" || verb == "DEL" {
			config += `, "prevResult": ` + s.cni.result
		}

		var result bytes.Buffer
		cmd := plugin.command(ctx, verb, s.spare, config)
		cmd.Stdout = &result
		done, err := runTimed(cmd)
		if err != nil {
			return done, fmt.Errorf("%w %s", err, &result)
		}

		if verb == "ADD" {
			s.cni.result = result.String()
		}
		return done, nil
	}
}

// ownPlugin returns the weaver command under the name of one of its plugins.
func (s *breadthSite) ownPlugin(name string) pluginMaker {
	return func(context.Context) (cniPlugin, error) {
		err := os.Symlink(s.program, s.file(name))
		if errors.Is(err, os.ErrExist) {
			err = nil
		}

		h := s.hosts[measuredHost]
		config := fmt.Sprintf(`"cniVersion": "1.1.0", "name": "bench", "type": %q, "socket": %q, "dataDir": %q`, name, h.config.Socket, s.file("markers"))
		return cniPlugin{h.Host, s.file(name), config}, err
	}
}

// referencePlugin returns a plugin of the CNI project. The first call fills the plugins' host.
func (s *breadthSite) referencePlugin(name string) pluginMaker {
	return func(ctx context.Context) (cniPlugin, error) {
		bridge := toolbox.FindFile("/usr/lib/cni/bridge")
		if _, err := os.Stat(bridge); err != nil {
			return cniPlugin{}, errLeftOut
		}

		var err error
		if s.cni.reference == nil {
			err = s.fillReference(ctx, bridge)
		}
		return cniPlugin{s.cni.reference, filepath.Join(filepath.Dir(bridge), name), referenceConfig(s.dir)}, err
	}
}

func (s *breadthSite) fillReference(ctx context.Context, bridge string) (err error) {
	if s.cni.reference, err = s.lab.Host("cni"); err != nil {
		return err
	}
	containers, err := addContainers(s.cni.reference, "cni", len(s.workloads))
	if err != nil {
		return err
	}

	plugin := cniPlugin{s.cni.reference, bridge, referenceConfig(s.dir)}
	for _, container := range containers {
		if _, err := plugin.call(ctx, "ADD", container); err != nil {
			return err
		}
	}
	return nil
}
