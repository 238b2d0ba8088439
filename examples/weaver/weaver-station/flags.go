package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/examples/weaver/internal/protection"
	"github.com/overweave/overweave/examples/weaver/internal/userinput"
	"github.com/overweave/overweave/internal/format/input"
	"github.com/overweave/overweave/internal/format/passwordfile"
	"github.com/overweave/overweave/mesh/keyring"
	"github.com/overweave/overweave/sleeve/station"
)

// joinFlags are the flags that say how to join the cluster.
type joinFlags struct {
	cmd       *cobra.Command
	reader    *userinput.FlagSet // its Read method sets admission
	admission protection.Admission

	peers, ranges                               []string
	passwordFile, operator                      string
	network, domain, uplinkRate                 string
	mtu                                         int
	otherUsers, ipv6, leaf, preferNear, verbose bool
}

func addJoinFlags(cmd *cobra.Command) *joinFlags {
	f, s := &joinFlags{cmd: cmd}, cmd.Flags()
	s.SortFlags = false
	f.reader = &userinput.FlagSet{FlagSet: s}

	s.StringArrayVar(&f.peers, "peer", nil, "`host` or host:port of a daemon; may be repeated")
	s.StringVar(&f.passwordFile, "password-file", "", "`file` with the cluster's password (default: the password in WEAVE_PASSWORD)")
	s.StringVar(&f.network, "network", "", "isolated network for short names and routes (default: the default network)")
	f.admission.AddFlags(f.reader)
	s.BoolVar(&f.otherUsers, "allow-other-users", false, "let all users of this machine connect to the loopback ports")
	s.StringVar(&f.operator, "operator-key", "", "public key that may revoke peers, as on the daemons")
	s.StringArrayVar(&f.ranges, "ipalloc-range", []string{station.DefaultNetwork}, "address `ranges`, as on the daemons")
	s.BoolVar(&f.ipv6, "ipv6", false, "also get an IPv6 address, as on the daemons")
	s.StringVar(&f.domain, "dns-domain", dns.DefaultDomain, "DNS domain, as on the daemons")
	s.IntVar(&f.mtu, "mtu", 0, "MTU of the network, if the daemons do not use the default")
	s.BoolVar(&f.leaf, "leaf", false, "for a slow or metered link: keep two connections, and stay quiet while idle")
	s.StringVar(&f.uplinkRate, "uplink-rate", "0", "send at no more than this `rate`, such as 9.5mbit; 0 means no limit")
	s.BoolVar(&f.preferNear, "prefer-near", false, "use the nearest healthy backends of a service")
	s.BoolVar(&f.verbose, "verbose", false, "log connections to peers")
	return f
}

// config returns the configuration of a station, without the passwords. The error lists every invalid flag.
func (f *joinFlags) config() (c station.Config, all error) {
	note := func(flag string, err error) {
		if err != nil {
			all = errors.Join(all, fmt.Errorf("--%s: %w", flag, err))
		}
	}
	c = station.Config{IPv6: f.ipv6, MTU: f.mtu, Leaf: f.leaf, PreferNear: f.preferNear}
	for _, text := range input.List(f.peers...) {
		target, err := input.Target(text)
		note("peer", err)
		c.Peers = append(c.Peers, target)
	}
	if len(c.Peers) == 0 {
		note("peer", errors.New("name at least one host that runs the daemon"))
	}
	for _, text := range input.List(f.ranges...) {
		subnet, err := userinput.AnySubnet(text)
		note("ipalloc-range", err)
		if subnet.Addr().Is6() {
			c.Network6 = subnet
		} else {
			c.Network = subnet
		}
	}
	if !c.Network.IsValid() {
		c.Network = c.Network6
	}

	all = errors.Join(all, f.reader.Read())
	c.MinSecurity = f.admission.MinSecurity
	c.AllowWeakPassword = f.admission.AcceptsWeak()

	var err error
	c.Domain, err = userinput.Domain(f.domain)
	note("dns-domain", err)
	c.UplinkRate, err = input.Rate(f.uplinkRate)
	note("uplink-rate", err)
	if key := input.Trim(f.operator); key != "" {
		note("operator-key", c.Operator.UnmarshalText([]byte(key)))
	}
	return c, all
}

// setPasswords adds the passwords to c, unless they are not acceptable.
func (f *joinFlags) setPasswords(c *station.Config) (err error) {
	var passwords []string
	if f.cmd.Flags().Changed("password-file") {
		if passwords, err = keyring.ReadPasswords(f.passwordFile); err != nil {
			return fmt.Errorf("--password-file: %w", err)
		}
	} else if password := os.Getenv(protection.PasswordVariable); password != "" {
		passwords = []string{password}
	}

	if err := cmp.Or(f.admission.CheckPasswords(passwordfile.Bytes(passwords)), f.admission.CheckFile(f.passwordFile)); err != nil {
		return err
	}

	if len(passwords) == 0 {
		c.Plaintext = true
		return nil
	}
	c.Password, c.MorePasswords = passwords[0], passwords[1:]
	return nil
}

func (f *joinFlags) logger() *slog.Logger {
	return slog.New(slog.NewTextHandler(f.cmd.ErrOrStderr(), nil))
}

// join joins the cluster. The caller must close the result.
func (f *joinFlags) join(ctx context.Context) (*cluster, error) {
	config, err := f.config()
	if err = errors.Join(err, f.setPasswords(&config)); err != nil {
		return nil, err
	}
	log := f.logger()
	if f.verbose {
		config.Log = log
	}
	if config.Password == "" {
		log.Warn("no password was given, so traffic is unencrypted")
	}
	config.NamedNetwork = strings.ToLower(input.Trim(f.network))
	return joinCluster(ctx, config, station.Join, log)
}
