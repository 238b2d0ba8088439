//go:build kubernetes

package addon_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/stretchr/testify/require"
)

// testRotation rotates the password by editing the Secret, while two pods on different nodes exchange
// UDP datagrams that are never repeated.
func (c *cluster) testRotation(from, to string) {
	ctx, stop := context.WithCancel(c.t.Context())
	defer stop()
	lost := c.exchange(ctx, from, to)

	pods := func() string {
		return c.kubectl("", "get", "pods", "-n", "kube-system", "-l", "name=weave-net", "-o",
			"jsonpath={.items[*].metadata.uid} {.items[*].status.containerStatuses[*].restartCount}")
	}
	before, previous := pods(), ""
	pod := strings.Fields(c.kubectl("", "get", "pods", "-n", "kube-system", "-l", "name=weave-net", "-o", "name"))[0]
	fingerprints := func() (string, error) {
		text, err := c.Kubectl(ctx, "", "exec", "-n", "kube-system", pod, "--", "/usr/bin/weaver", "password", "status")
		_, own, _ := strings.Cut(text, "this host")
		own, _, _ = strings.Cut(own, "\n")
		return strings.TrimSpace(own), err // the command fails while the nodes differ
	}
	const rotated = "Ue5jGf3DsH8yRt6LpN4bVc9WxZ2mQ7kA"
	keyring := func(first, second string) string { return "# keyring\n" + first + "\n" + second + "\n" }
	for i, text := range []string{password, keyring(password, rotated), keyring(rotated, password), rotated} {
		patch, err := json.Marshal(map[string]any{"stringData": map[string]string{"weave-passwd": text}})
		require.NoError(c.t, err)
		c.kubectl("", "patch", "secret", "-n", "kube-system", "weave-passwd", "-p", string(patch))
		// Any change to a pod makes the kubelet update its volumes now, instead of within 90 seconds.
		c.kubectl("", "annotate", "pods", "-n", "kube-system", "-l", "name=weave-net", "--overwrite", fmt.Sprint("step=", i))
		c.until("all nodes have the new Secret", func() error {
			now, err := fingerprints()
			if err == nil && now == previous {
				return fmt.Errorf("the fingerprints are still %s", now)
			} else if err == nil {
				previous = now
			}
			return err
		})
	}
	stop()
	require.NoError(c.t, <-lost)
	require.Equal(c.t, before, pods(), "no daemon was restarted")
}

// exchange runs exchangeDatagrams between two pods, and delivers its result.
func (c *cluster) exchange(ctx context.Context, from, to string) <-chan error {
	var in, out *net.UDPConn
	server := &net.UDPAddr{IP: net.ParseIP(c.addressOf(to)), Port: 5001}
	c.inPod(to, func() (err error) {
		in, err = net.ListenUDP("udp", server)
		return err
	})
	c.inPod(from, func() (err error) {
		out, err = net.DialUDP("udp", nil, server)
		return err
	})
	lost := make(chan error, 1)
	go func() { lost <- errors.Join(exchangeDatagrams(ctx, out, in), in.Close(), out.Close()) }()
	return lost
}

// exchangeDatagrams sends one datagram at a time back and forth until ctx is done, so that no queue can
// overflow. It returns an error if a datagram is lost.
func exchangeDatagrams(ctx context.Context, client, server *net.UDPConn) error {
	b := make([]byte, 16)
	for n := 0; ctx.Err() == nil; n++ {
		deadline := time.Now().Add(time.Minute)
		_, _ = client.SetReadDeadline(deadline), server.SetReadDeadline(deadline)
		var from net.Addr
		_, err := client.Write(b)
		if err == nil {
			_, from, err = server.ReadFrom(b)
		}
		if err == nil {
			_, err = server.WriteTo(b, from)
		}
		if err == nil {
			_, err = client.Read(b)
		}
		if err != nil {
			return fmt.Errorf("datagram %d: %w", n, err)
		}
		time.Sleep(time.Millisecond)
	}
	return nil
}
