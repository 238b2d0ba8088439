package dnsserver

import (
	"context"
	"errors"
	"net"
	"os"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
)

// readPause is how long to wait after a failed read or accept before trying again.
const readPause = 50 * time.Millisecond

// A datagram is a query or a response, with the addresses of its client and server.
type datagram struct {
	data []byte
	path udpPath
}

// serveUDP reads queries until the socket is closed or interrupted. It adds the forwarded queries to wg.
//
// A socket has only one reader. With several readers, every query wakes a second thread, which costs
// more CPU time than the answer does.
func (s *Server) serveUDP(ctx context.Context, wg *sync.WaitGroup, sockets *Sockets) error {
	socket, err := newUDPSocket(sockets.udp)
	if err != nil {
		return err
	}
	var responses []datagram
	for {
		queries, err := socket.read()
		if err != nil {
			if err := s.pause(ctx, err); err != nil {
				return err
			}
			continue
		}
		for _, query := range queries {
			client := query.path.client()
			response, forward := s.reply(query.data, "udp", client, s.access.isStranger(client, sockets))
			switch {
			case response != nil:
				responses = append(responses, datagram{response, query.path})
			case forward == nil:
			default:
				path := query.path
				wg.Add(1)
				s.dispatch(ctx, forward, func(response []byte) {
					if response != nil {
						socket.write(datagram{response, path})
					}
					wg.Done()
				})
			}
		}
		socket.write(responses...)
		clear(responses)
		responses = responses[:0]
	}
}

// pause handles an error from a listening socket. If the socket is closed or interrupted, it returns err.
// Otherwise it sleeps for readPause and returns nil, unless ctx is done first.
func (s *Server) pause(ctx context.Context, err error) error {
	if errors.Is(err, net.ErrClosed) || errors.Is(err, os.ErrDeadlineExceeded) {
		return err
	}
	s.log.Debug("socket failed", "err", err)
	return backoff.Sleep(ctx, readPause)
}
