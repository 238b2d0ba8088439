package dnsserver

import "net/netip"

// Answer returns the response to a query in wire format, for a program that receives and forwards queries
// itself. network is "udp" or "tcp", and determines the size limit of the response. Answer returns nil if
// the server would have to wait for the zone or for an upstream, and for a message that is not a query.
// If the target of a [CNAME] needs an upstream, the response has only the aliases and no RA flag, and the
// caller has to resolve the target.
//
// The server does not know how the query has arrived, so it does not treat any client as a stranger.
// [Config.Allow], [Config.AllowClient] and [Config.AllowZone] apply.
//
// Answer does not block, and works whether or not [Server.Run] is running.
func (s *Server) Answer(query []byte, network string, client netip.Addr) []byte {
	response, forward := s.reply(query, network, client, false)
	if forward != nil && forward.aliased != nil {
		return forward.aliased.alone(network) // the caller's upstreams do not know the alias
	}
	return response
}
