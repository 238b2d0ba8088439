package netstack

import (
	"context"
	"net"
	"time"
)

var longAgo = time.Unix(1, 0)

// scripts are the cases of TestSameAsPackageNet.
var scripts = map[string]func(*script){
	"half close": func(s *script) {
		client, server := s.connect()
		s.write(client)
		s.note(client.CloseWrite())
		s.write(client)
		s.read(server)
		s.read(server)
		s.write(server)
		s.read(client)
		s.note(client.CloseWrite())
		s.note(server.Close())
		s.read(client)
	},
	"CloseRead": func(s *script) {
		client, server := s.connect()
		s.during(reading(client), client.CloseRead)
		s.write(client)
		s.read(server)
	},
	"write to a closed peer": func(s *script) {
		client, server := s.connect()
		s.note(server.Close())
		s.read(client)
		s.write(client)
		s.write(client)
		s.write(client)
		s.read(client)
	},
	"read after a reset": func(s *script) {
		client, server := s.connect()
		s.reset(server)
		s.read(client)
		s.read(client)
		s.write(client)
		s.note(client.CloseWrite())
		s.note(client.LocalAddr(), client.RemoteAddr(), client.Close())
	},
	"write after a reset": func(s *script) {
		client, server := s.connect()
		s.reset(server)
		s.write(client)
		s.write(client)
		s.read(client)
	},
	"data before a reset": func(s *script) {
		client, server := s.connect()
		s.write(server)
		s.reset(server)
		s.read(client)
		s.read(client)
	},
	"close with unread data": func(s *script) {
		client, server := s.connect()
		s.write(client)
		s.during(reading(client), server.Close)
	},
	"reset before Accept": func(s *script) {
		l := s.listen(":80")
		client := s.dial("tcp", "10.1.0.2:80").(tcpConn)
		s.settle()
		s.reset(client)
		server := s.accept(l)
		s.note(server.LocalAddr(), server.RemoteAddr())
		s.read(server)
	},
	"closed connection": func(s *script) {
		client, _ := s.connect()
		s.during(reading(client), client.Close)
		s.write(client)
		s.note(client.Read(nil))
		s.note(client.Close())
		s.note(client.CloseWrite())
		s.note(client.SetDeadline(time.Time{}))
	},
	"deadlines": func(s *script) {
		client, server := s.connect()
		s.during(reading(client), func() error { return client.SetDeadline(longAgo) })
		s.write(server)
		s.read(client)
		s.write(client)
		s.note(client.Read(nil))
		s.note(client.Write(nil))
		s.note(client.SetDeadline(time.Time{}))
		s.read(client)
	},
	"listener": func(s *script) {
		l := s.listen(":80")
		s.note(s.b.Listen("tcp4", "0.0.0.0:80"))
		s.note(s.b.Listen("tcp4", "10.1.0.2:80"))
		s.note(s.b.Listen("tcp4", "10.1.0.9:81"))
		s.note(s.listen("").Addr())
		s.during(reading(s.dial("tcp", "10.1.0.2:80")), l.Close)
		s.note(l.Accept())
		s.note(l.Close())
		s.note(s.listen(":80").Addr())
	},
	"failed dials": func(s *script) {
		for _, address := range []string{"10.1.0.2:81", "10.1.0.2:0", "10.2.0.1:80", "10.1.0.2", "10.1.0.2:99999"} {
			s.note(s.a.DialContext(s.Context(), "tcp", address))
		}
		s.note(s.a.DialContext(s.Context(), "udp", "10.2.0.1:80"))
		ctx, cancel := context.WithDeadline(s.Context(), longAgo)
		defer cancel()
		s.note(s.a.DialContext(ctx, "tcp", "10.1.0.2:80"))
	},
	"closed UDP port": func(s *script) {
		c := s.dial("udp", "10.1.0.2:53")
		s.during(reading(c), func() error {
			_, err := c.Write([]byte("query"))
			return err
		})
		s.write(c)
		s.write(c)
		s.write(c)
		s.read(c)
	},
	"closed UDP port of an unconnected socket": func(s *script) {
		c := s.listenUDP(":53")
		for range 2 {
			s.note(c.WriteTo([]byte("query"), &net.UDPAddr{IP: net.IP{10, 1, 0, 1}, Port: 53}))
			s.settle()
		}
	},
	"UDP host that is down": func(s *script) {
		c := s.dial("udp", "10.1.0.9:53")
		s.write(c)
		s.write(c)
	},
	"sizes of datagrams": func(s *script) {
		server, client := s.listenUDP(":53"), s.dial("udp", "10.1.0.2:53")
		for _, size := range []struct{ sent, buffer int }{{0, 10}, {20, 10}, {20, 0}, {65507, 1 << 16}} {
			s.note(client.Write(make([]byte, size.sent)))
			s.note(server.ReadFrom(make([]byte, size.buffer)))
		}
		s.note(client.Write(make([]byte, 65508)))
		s.note(client.Read(nil))
	},
	"broadcast": func(s *script) {
		server := s.listenUDP(":53")
		s.write(s.dial("udp", "10.1.255.255:53"))
		s.note(server.ReadFrom(make([]byte, 100)))
	},
	"misused UDP sockets": func(s *script) {
		server, client := s.listenUDP(":53"), s.dial("udp", "10.1.0.2:53")
		s.note(s.b.ListenPacket("udp4", "10.1.0.2:53"))
		s.write(server.(net.Conn))
		s.note(client.(net.PacketConn).WriteTo(nil, client.RemoteAddr()))
		for _, to := range []net.Addr{
			&net.UDPAddr{IP: net.IP{10, 1, 0, 1}},
			&net.UDPAddr{IP: net.IP{10, 2, 0, 1}, Port: 53},
			&net.UDPAddr{IP: net.ParseIP("fd00::1"), Port: 53},
		} {
			s.note(server.WriteTo(nil, to))
		}
		s.during(reading(client), client.Close)
		s.write(client)
	},
}
