package station

import (
	"crypto/ed25519"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/overweave/overweave/internal/format/atomicfile"
	"github.com/overweave/overweave/internal/format/password"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/keyring"
	"github.com/overweave/overweave/mesh/record"
)

// identityFile is the file in Config.Dir that holds the seed of the identity key.
const identityFile = "identity-key"

// SetPasswords replaces the station's passwords without interrupting its traffic. The first is used
// for dialling, and all are accepted. See [mesh.Router.SetPasswords] for the steps of a rotation.
func (n *Node) SetPasswords(passwords ...string) error {
	if err := n.router.SetPasswords(toBytes(passwords)...); err != nil {
		return fmt.Errorf("station: %w", err)
	}
	return nil
}

func toBytes(passwords []string) (ring [][]byte) {
	for _, p := range passwords {
		ring = append(ring, []byte(p))
	}
	return ring
}

// identityKey returns the stored identity key, and creates it if necessary.
func (c *Config) identityKey() (ed25519.PrivateKey, error) {
	seed, err := c.load(identityFile)
	switch {
	case err != nil:
		return nil, err
	case len(seed) == ed25519.SeedSize:
		return ed25519.NewKeyFromSeed(seed), nil
	case len(seed) > 0:
		return nil, fmt.Errorf("%s is damaged; delete it to get a new identity key", filepath.Join(c.Dir, identityFile))
	}
	_, key, _ := ed25519.GenerateKey(nil) // never fails
	return key, c.store(identityFile, key.Seed())
}

// newManager returns the part that responds to surveys and carries out the operator's orders.
func (c *Config) newManager(r *mesh.Router) (*keyring.Manager, error) {
	for _, p := range r.Passwords() {
		if why := password.Weakness(string(p)); why != "" && c.Log != nil {
			c.Log.Warn("weak password", "reason", "the password is guessable: it "+why)
		}
	}
	router := savingRouter{r, c.SavePasswords}
	return keyring.New(keyring.Config{
		Router: router, Store: recordFiles{c}, Operator: c.Operator, CheckStorage: router.checkStorage, Log: c.Log,
	})
}

// recordFiles is the keyring's [record.Store]. Each record is a file in Config.Dir that is named after its key.
type recordFiles struct{ cfg *Config }

func (f recordFiles) Load(key record.Key) ([]byte, error) { return f.cfg.load(string(key)) }

func (f recordFiles) Save(key record.Key, data []byte) error { return f.cfg.store(string(key), data) }

// savingRouter hands the passwords of a rotation to the program before it uses them.
type savingRouter struct {
	*mesh.Router
	save func([]string) error
}

func (r savingRouter) checkStorage() error {
	if r.save == nil {
		return errors.New("the station has no Config.SavePasswords")
	}
	return nil
}

func (r savingRouter) SetPasswords(ring ...[]byte) error {
	if err := r.checkStorage(); err != nil {
		return err
	}
	var passwords []string
	for _, p := range ring {
		passwords = append(passwords, string(p))
	}
	if err := r.save(passwords); err != nil {
		return err
	}
	return r.Router.SetPasswords(ring...)
}

// load returns the contents of a file in Dir, or nil if there is no such file.
func (c *Config) load(name string) ([]byte, error) {
	if c.Dir == "" {
		return nil, nil
	}
	data, err := os.ReadFile(filepath.Join(c.Dir, name))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return data, err
}

// store replaces a file in Dir. It does nothing if Dir is empty.
func (c *Config) store(name string, data []byte) error {
	if c.Dir == "" {
		return nil
	}
	return atomicfile.Write(filepath.Join(c.Dir, name), data, 0o600)
}
