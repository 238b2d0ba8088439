package station

import "fmt"

// SetPasswords replaces the station's passwords without interrupting its traffic. The first is used for
// dialling, and all are accepted. See mesh.Router.SetPasswords for the steps of a rotation.
func (n *Node) SetPasswords(passwords ...string) error {
	if err := n.router.SetPasswords(keyring(passwords)...); err != nil {
		return fmt.Errorf("station: %w", err)
	}
	return nil
}

func keyring(passwords []string) (ring [][]byte) {
	for _, p := range passwords {
		ring = append(ring, []byte(p))
	}
	return ring
}
