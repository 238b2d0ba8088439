package main

import (
	"fmt"
	"net"
	"sync"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/internal/format/input"
)

func newProxy() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "proxy",
		Short: "Run a SOCKS5 proxy that resolves and reaches containers",
		Example: `  weaver-station proxy --peer host1 --password-file FILE
  curl --socks5-hostname 127.0.0.1:1080 http://web.shop/`,
		Args: cobra.NoArgs,
	}
	address := cmd.Flags().String("listen", localhost+":1080", "local `[address:]port` of the proxy")
	flags := addJoinFlags(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		sockets, err := listenLocally(input.Trim(*address), flags.logger())
		if err != nil {
			return fmt.Errorf("--listen: %w", err)
		}
		defer sockets.close()
		ctx := cmd.Context()
		c, err := flags.join(ctx)
		if err != nil {
			return err
		}
		defer c.close()
		fmt.Fprintf(cmd.OutOrStdout(), "SOCKS5 proxy on %s\n", sockets[0].Addr())
		var servers sync.WaitGroup
		for _, l := range sockets {
			servers.Go(func() {
				serve(ctx, flags.restrict(l), c.log, func(client net.Conn) (net.Conn, error) { return connectSOCKS(ctx, client, c) })
			})
		}
		servers.Wait()
		return nil
	}
	return cmd
}
