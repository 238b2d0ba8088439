// Package hosttarget is the text form of a mesh target that names its host: "nickname@address", optionally
// followed by "+public". Package mesh validates the addresses.
package hosttarget

import "strings"

// A Target holds the parts of a target. For an ordinary target, only Address is set.
type Target struct {
	Nickname string // of the peer that is expected
	Address  string // the preferred address
	Public   string // the address for peers in other networks; may be empty
}

// Split returns the parts of a target. Text that is not of this package's form becomes the Address.
func Split(text string) Target {
	// The zone of an IPv6 address may contain any character, but a nickname has no colon.
	nickname, addresses, found := strings.Cut(text, "@")
	if !found || nickname == "" || strings.Contains(nickname, ":") {
		return Target{Address: text}
	}

	address, public, found := strings.Cut(addresses, "+")
	if found && public == "" {
		return Target{Address: text}
	}
	return Target{Nickname: nickname, Address: address, Public: public}
}

// String returns the text that Split accepts.
func (t Target) String() string {
	switch {
	case t.Nickname == "":
		return t.Address
	case t.Public == "":
		return t.Nickname + "@" + t.Address
	}
	return t.Nickname + "@" + t.Address + "+" + t.Public
}

// Addresses returns the preferred address of each target. Release 0.8 and Weave Net understand only this form.
// They must not get the public addresses, because they would dial them with a weaker handshake.
func Addresses(targets []string) []string {
	if targets == nil {
		return nil
	}

	list := make([]string, len(targets))
	for i, text := range targets {
		list[i] = Split(text).Address
	}
	return list
}
