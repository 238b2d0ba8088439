package allow

import (
	"errors"
	"fmt"
	"net/netip"
	"strconv"
	"strings"
	"unicode"
)

// The keywords of a list. No name can start with "@".
const anyPeer, noPeer, refuseOption = "any", "none", "@refuse"

// maxText is more than the longest valid list needs.
const maxText = maxRules * 512

var (
	protocols          = map[string]Protocol{"tcp": TCP, "udp": UDP, "sctp": SCTP, "icmp": ICMP}
	errUnknownProtocol = errors.New("unknown protocol (valid: tcp, udp, sctp, icmp)")
	errNoPeer          = errors.New(`the peer is missing; each rule needs its own, as in "web:80,web:443" or "any:443"`)
	errNoNegation      = errors.New(`a list has no exceptions; name what is allowed, such as "@internet" for all public addresses`)

	allAddresses = []netip.Prefix{netip.PrefixFrom(netip.IPv4Unspecified(), 0), netip.PrefixFrom(netip.IPv6Unspecified(), 0)}

	// hostStandIn is how nodes write [Host] in their files and messages.
	hostStandIn = netip.MustParsePrefix("ff00::686f:7374/128")
)

// Parse parses rules that are separated by commas or white space. A rule is PEER[:PORT[-PORT]][/PROTOCOL]:
//
//	db:5432, cache, 198.51.100.0/24:443, [2001:db8::1]:53/udp, *.example.com:8000-8080, monitor/icmp, @internet:443, @host:80
//
// The peer "any" stands for all IPv4 and IPv6 addresses. If the whole text is "any", the result is nil, which leaves
// the direction open. The text "none" yields an empty List. Blank text is an error, because it could mean either.
// The word "@refuse", beside the rules or beside "none", sets [List.Refuse]. The reserved address ff00::686f:7374 is
// another spelling of [Host], which nodes use in their files and messages.
//
// Letter case does not matter, and an error names the invalid rule. Parse accepts the text form of every list that a
// node may have stored. A node applies [List.CheckNew] too. Show [List.Warnings] to whoever has typed the text.
func Parse(text string) (*List, error) {
	if len(text) > maxText {
		return nil, errTooMany
	}
	entries, refuse, err := split(strings.ToLower(text))
	if err != nil {
		return nil, err
	}
	list := &List{Refuse: refuse}
	switch whole := strings.Join(entries, ","); {
	case refuse && whole == "":
		return nil, errors.New(`"@refuse" needs the rules beside it; write "none,@refuse" to refuse everything`)
	case refuse && whole == anyPeer:
		return nil, errors.New(`"any" lifts the list, which leaves nothing to refuse; write "none,@refuse" to refuse everything`)
	case whole == "":
		return nil, errors.New(`empty list of rules: write "none" to deny everything, or "any" to allow everything`)
	case whole == anyPeer:
		return nil, nil
	case whole == noPeer:
		return list, nil
	case whole == "all": // as a name, it would silently deny everything
		return nil, errors.New(`invalid list "all": write "any" to allow everything, or the full name of a workload that is called all`)
	}
	for _, entry := range entries {
		rules, err := parseEntry(entry)
		if err != nil {
			return nil, invalidRule(entry, err)
		}
		list.Rules = append(list.Rules, rules...)
		if len(list.Rules) > maxRules {
			return nil, errTooMany
		}
	}
	return list, nil
}

func invalidRule(text string, cause error) error {
	return fmt.Errorf("invalid rule %.300q: %w", text, cause)
}

// split returns the entries of a list other than "@refuse", and reports whether the list has that option.
func split(text string) (entries []string, refuse bool, err error) {
	var previous string
	for {
		gap, rest := cutWhile(text, isSeparator)
		entry, rest := cutWhile(rest, func(c rune) bool { return !isSeparator(c) })
		if entry == "" {
			return entries, refuse, nil
		}
		if err := checkGap(previous, gap); err != nil {
			return nil, false, invalidRule(previous+gap+entry, err)
		}
		if entry == refuseOption {
			refuse = true
		} else {
			entries = append(entries, entry)
		}
		previous, text = entry, rest
	}
}

// cutWhile splits text before the first character that does not match.
func cutWhile(text string, matches func(rune) bool) (head, rest string) {
	rest = strings.TrimLeftFunc(text, matches)
	return text[:len(text)-len(rest)], rest
}

// isSeparator also accepts the quotes and invisible characters that environment files and pasted text contain.
func isSeparator(c rune) bool {
	return c == ',' || c == '"' || c == '\'' || unicode.IsSpace(c) || unicode.Is(unicode.Cf, c)
}

// checkGap refuses the separators after an entry if they are more likely to be within a rule than between two rules.
// A comma always separates, because the text form of a stored list must stay valid.
func checkGap(entry, gap string) error {
	switch {
	case entry == "" || strings.Contains(gap, ","):
		return nil
	case !strings.ContainsFunc(gap, unicode.IsSpace):
		return fmt.Errorf("invalid character %+q within the rule", []rune(gap)[0])
	case entry == "*.":
		return errors.New(`remove the space after "*.", or write "*" to allow all outside names`)
	case isNegation(entry):
		return errNoNegation
	}
	return nil
}

// parseEntry returns one rule, or two rules for the peer "any".
func parseEntry(entry string) (rules []Rule, err error) {
	if err := checkPunctuation(entry); err != nil {
		return nil, err
	}
	var r Rule
	if entry, r.Protocol, err = cutProtocol(entry); err != nil {
		return nil, err
	}
	peer, ports, hasPorts := cutPorts(entry)
	if hasPorts {
		if r.Port, r.LastPort, err = parsePorts(ports); err != nil {
			return nil, err
		}
	}
	switch {
	case peer == anyPeer:
		for _, r.Prefix = range allAddresses {
			rules = append(rules, r)
		}
		return rules, r.check()
	case peer == noPeer:
		return nil, errors.New(`"none" must be the whole list`)
	case peer == "":
		return nil, errNoPeer
	}
	if r.Prefix, err = parsePrefix(peer); err != nil {
		if strings.ContainsAny(peer, ":/[]") {
			return nil, explainPeer(peer)
		}
		r.Name = peer
	}
	if r.Prefix == hostStandIn {
		r.Name = Host
		r.Prefix = netip.Prefix{}
	}
	return []Rule{r}, r.check()
}

// cutProtocol splits "rule/protocol". A number after the slash is the length of a prefix.
func cutProtocol(entry string) (rest string, p Protocol, err error) {
	rest, name, found := strings.CutLast(entry, "/")
	if !found || strings.IndexFunc(name, unicode.IsLetter) != 0 {
		return entry, 0, nil
	}

	before, _, hasPorts := strings.Cut(name, ":")
	switch {
	case hasPorts && protocols[before] != 0:
		return "", 0, errors.New(`the port comes before the protocol, as in "db:53/udp"`)
	case protocols[name] == 0:
		return "", 0, errUnknownProtocol
	case protocols[rest[strings.LastIndexByte(rest, '/')+1:]] != 0 && strings.Contains(rest, "/"):
		return "", 0, errors.New(`a rule has one protocol; repeat the rule, or omit the protocol for both TCP and UDP`)
	}
	return rest, protocols[name], nil
}

// cutPorts splits "peer:ports". The last group of an IPv6 address without brackets is not a port.
func cutPorts(entry string) (peer, ports string, found bool) {
	peer, ports, found = strings.CutLast(entry, ":")
	if !found || strings.Contains(ports, "]") || strings.Contains(peer, ":") && !strings.ContainsAny(peer, "]/") {
		return entry, "", false
	}
	return peer, ports, true
}

func parsePorts(text string) (first, last uint16, err error) {
	low, high, isRange := strings.Cut(text, "-")
	if first, err = parsePort(low); err != nil || !isRange {
		return first, 0, err
	}
	if last, err = parsePort(high); last == first {
		return first, 0, nil
	}
	return first, last, err
}

func parsePort(text string) (uint16, error) {
	n, err := strconv.ParseUint(text, 10, 16)
	if err != nil || n == 0 {
		return 0, errors.New("a port is a number from 1 to 65535")
	}
	return uint16(n), nil
}

// parsePrefix parses a prefix or a single address. Brackets may enclose the address or the whole prefix.
func parsePrefix(text string) (netip.Prefix, error) {
	if inner, after, ok := cutBrackets(text); ok && (after == "" || after[0] == '/') {
		text = inner + after
	}
	if addr, err := netip.ParseAddr(text); err == nil && addr.Zone() == "" {
		return netip.PrefixFrom(addr, addr.BitLen()), nil
	}
	return netip.ParsePrefix(text)
}

// cutBrackets splits "[inner]after".
func cutBrackets(text string) (inner, after string, ok bool) {
	if rest, opened := strings.CutPrefix(text, "["); opened {
		return strings.Cut(rest, "]")
	}
	return "", "", false
}
