// Package hosttarget is the text form of a mesh target that names its host or has several addresses:
// "nickname@address|alternate+public". Each part but the address is optional, except that a public address
// needs a nickname. Package mesh validates the addresses.
package hosttarget

import "strings"

// A Target holds the parts of a target. For an ordinary target, only Address is set.
type Target struct {
	Nickname  string // of the peer that is expected
	Address   string // the preferred address
	Alternate string // the address of another interface, which is trusted as much as Address; may be empty
	Public    string // the address for peers in other networks; may be empty
}

// Split returns the parts of a target. Text that is not of this package's form becomes the Address.
func Split(text string) Target {
	t := splitNickname(text)

	// The zone of an IPv6 address may contain the separator.
	address, alternate, _ := strings.Cut(t.Address, "|")
	if address != "" && alternate != "" && !strings.Contains(address, "%") {
		t.Address, t.Alternate = address, alternate
	}
	return t
}

// splitNickname is like Split, but leaves the alternate address in the Address.
func splitNickname(text string) Target {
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

// IsPlain reports whether the target consists of its Address alone.
func (t Target) IsPlain() bool { return t == Target{Address: t.Address} }

// String returns the text that Split accepts.
func (t Target) String() string {
	text := t.Address
	if t.Alternate != "" {
		text += "|" + t.Alternate
	}

	switch {
	case t.Nickname == "":
		return text
	case t.Public == "":
		return t.Nickname + "@" + text
	}
	return t.Nickname + "@" + text + "+" + t.Public
}

// WithoutAlternates returns the targets without their alternate addresses, which release 0.9 cannot parse.
func WithoutAlternates(targets []string) (list []string) {
	for _, text := range targets {
		t := Split(text)
		t.Alternate = ""
		list = append(list, t.String())
	}
	return list
}

// Addresses returns the preferred address of each target. Weave Net understands only this form.
// It must not get the public addresses, because it would dial them with a weaker handshake.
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
