package crypto_test

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"net"

	owcrypto "github.com/overweave/overweave/crypto"
)

func Example() {
	alice, _ := owcrypto.GenerateKeyPair()
	bob, _ := owcrypto.GenerateKeyPair()
	alicePublic, bobPublic := alice.Public(), bob.Public() // these cross the network
	sealer, _, _ := alice.DatagramSession(bobPublic[:], []byte("a long password"))
	_, opener, _ := bob.DatagramSession(alicePublic[:], []byte("a long password"))

	datagram := sealer.Seal(nil, owcrypto.Fragmentable, []byte("hello"))
	payload, _, err := opener.Open(nil, datagram)
	fmt.Printf("%s %v\n", payload, err)
	_, _, err = opener.Open(nil, datagram)
	fmt.Println(err)
	// Output:
	// hello <nil>
	// crypto: datagram replayed or too old
}

// conn carries the messages of a protocol over a stream. Each is sealed, and follows its length.
type conn struct {
	net.Conn
	sealer *owcrypto.StreamSealer
	opener *owcrypto.StreamOpener
}

// secure exchanges public keys over a new connection. Both ends call it.
func secure(c net.Conn, password string) (*conn, error) {
	pair, err := owcrypto.GenerateKeyPair()
	if err != nil {
		return nil, err
	}
	own, theirs := pair.Public(), make([]byte, owcrypto.KeySize)
	if _, err := c.Write(own[:]); err != nil {
		return nil, err
	}
	if _, err := io.ReadFull(c, theirs); err != nil {
		return nil, err
	}
	sealer, opener, err := pair.StreamSession(theirs, []byte(password))
	return &conn{c, sealer, opener}, err
}

func (c *conn) send(message string) error {
	n := len(message) + owcrypto.Overhead
	if n > math.MaxUint16 {
		return errors.New("message too long")
	}
	header := binary.BigEndian.AppendUint16(nil, uint16(n))
	_, err := c.Write(c.sealer.Seal(header, []byte(message)))
	return err
}

func (c *conn) receive() (string, error) {
	header := make([]byte, 2)
	if _, err := io.ReadFull(c, header); err != nil {
		return "", err
	}
	sealed := make([]byte, binary.BigEndian.Uint16(header))
	if _, err := io.ReadFull(c, sealed); err != nil {
		return "", err
	}
	message, err := c.opener.Open(nil, sealed)
	return string(message), err
}

// The messages of a protocol over TCP. A wrong password shows at the first message. This exchange
// allows offline guessing, so new protocols should use Client and NewListener of package crypto/pake.
func ExampleKeyPair_StreamSession() {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		panic(err)
	}
	defer l.Close()
	for _, password := range []string{"a long password", "another one"} {
		go func() {
			if c, err := net.Dial("tcp", l.Addr().String()); err == nil {
				defer c.Close()
				if client, err := secure(c, password); err == nil {
					_ = client.send("hello")
				}
			}
		}()
		c, err := l.Accept()
		if err != nil {
			panic(err)
		}
		server, err := secure(c, "a long password")
		if err != nil {
			panic(err)
		}
		message, err := server.receive()
		fmt.Printf("%q %v\n", message, errors.Is(err, owcrypto.ErrOpen))
		_ = c.Close()
	}
	// Output:
	// "hello" false
	// "" true
}
