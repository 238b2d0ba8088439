package pake

import (
	"crypto/sha512"
	"encoding/binary"
	"fmt"

	"github.com/gtank/ristretto255"
)

// This file implements CPace with the cipher suite CPACE-RISTR255-SHA512 in the initiator-responder
// setting, as specified in draft-irtf-cfrg-cpace. The names follow the draft.

const (
	dsi       = "CPaceRistretto255"
	shareSize = 32 // an encoded group element
)

// lvCat appends each field to b, preceded by its length in LEB128.
func lvCat(b []byte, fields ...[]byte) []byte {
	for _, f := range fields {
		b = append(binary.AppendUvarint(b, uint64(len(f))), f...)
	}
	return b
}

// generator maps a password to a group element. The padding fills the first block of the hash, so
// that the running time does not reveal the length of a typical password.
func generator(prs, ci, sid []byte) *ristretto255.Element {
	s := lvCat(nil, []byte(dsi), prs)
	padding := make([]byte, max(0, sha512.BlockSize-1-len(s)))
	sum := sha512.Sum512(lvCat(s, padding, ci, sid))
	g, _ := ristretto255.NewIdentityElement().SetUniformBytes(sum[:]) // fails only for other lengths
	return g
}

// share returns the public share Y for the secret scalar y.
func share(y *ristretto255.Scalar, prs, ci, sid []byte) []byte {
	return ristretto255.NewIdentityElement().ScalarMult(y, generator(prs, ci, sid)).Bytes()
}

// scalarMultVerify returns the shared secret K. It rejects invalid encodings and the identity element,
// which would make K independent of the password.
func scalarMultVerify(y *ristretto255.Scalar, remote []byte) ([]byte, error) {
	p, err := ristretto255.NewIdentityElement().SetCanonicalBytes(remote)
	if err != nil || p.ScalarMult(y, p).Equal(ristretto255.NewIdentityElement()) == 1 {
		return nil, fmt.Errorf("%w: invalid group element", ErrMalformed)
	}
	return p.Bytes(), nil
}

// intermediateKey returns the intermediate session key ISK.
func intermediateKey(sid, k, ya, ada, yb, adb []byte) [sha512.Size]byte {
	return sha512.Sum512(lvCat(nil, []byte(dsi+"_ISK"), sid, k, ya, ada, yb, adb))
}
