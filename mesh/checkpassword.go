package mesh

import (
	"crypto/ed25519"
	"fmt"
	"net"

	"github.com/overweave/overweave/mesh/internal/auth"
	"github.com/overweave/overweave/mesh/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
)

// CheckPassword tests whether the peer at the other end of conn would accept a password, which may be empty. It
// performs a handshake, but does not join the mesh; Weave Net records a refused connection. The
// arguments have the same meaning as in [Config].
//
// The result is the kind of handshake that a router would use. The error wraps [ErrPassword] if the passwords
// differ. The caller must close conn, and may do so earlier to cancel the check.
func CheckPassword(conn net.Conn, password []byte, minSecurity Security) (Security, error) {
	least, err := minSecurity.level()
	if err != nil {
		return "", err
	}
	h := wire.Handshake{
		Self:     wire.Features{Name: peer.Random(), UID: peer.NewUID(), CheckOnly: true},
		Outbound: true, MinVersion: wire.MaxVersion,
	}
	if len(password) > 0 {
		h.Password, h.AllowUnencrypted, h.RequirePAKE = password, least == auth.None, least == auth.PAKE
		_, h.Identity, _ = ed25519.GenerateKey(nil) // never fails
	}
	s, err := h.Run(conn, conn)
	if err != nil {
		return "", fmt.Errorf("handshake with %s: %w", conn.RemoteAddr(), err)
	}
	if s.Proof == nil {
		return SecurityNone, nil
	}
	return securityOf(s.Proof.Level), nil
}
