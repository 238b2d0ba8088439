// Package keyring rotates the password of a whole mesh and revokes peers. Each change is an order:
// a command that an operator signs with an Ed25519 key, and that the mesh gossips to all peers.
//
// Every peer runs a [Manager], which knows the operator's public key. Here st is a [record.Store],
// such as the State of package mesh/state:
//
//	router, err := mesh.New(mesh.Config{Store: st, Password: password})
//	...
//	manager, err := keyring.New(keyring.Config{Router: router, Store: st, Operator: public})
//	...
//	go manager.Run(ctx)
//
// An [Operator] holds the private key, which need not be stored on any peer. It signs orders, submits
// them through one Manager, and waits until the peers have carried them out:
//
//	operator := keyring.Operator{Key: private, Cluster: manager}
//	err = operator.Revoke(ctx, stolen)
//	err = operator.Rotate(ctx, newPassword, confirmed)
//
// A revoked host that knows the password can return under a new identity, so follow a revocation
// with a rotation. In the example, confirmed lists the identities that the operator has verified as
// belonging to trusted hosts. The new password is encrypted to each of their keys, and no other
// peer can read it.
//
// [Manager.Survey] shows which passwords each peer has, and works without an operator key. It compares
// passwords with a PAKE, so no hash of a password is ever sent.
//
// Orders do not name a mesh, so use a separate operator key for each mesh. See
// [the security design] for the guarantees, and [the handshake protocol] for the message formats.
//
// [the security design]: https://github.com/overweave/overweave/blob/main/docs/design/security.md
// [the handshake protocol]: https://github.com/overweave/overweave/blob/main/docs/protocol/handshake.md
package keyring
