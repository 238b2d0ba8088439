package allow_test

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/allow"
)

func ExampleParse() {
	list, err := allow.Parse("DB:5432, 198.51.100.0/24:443, *.example.com:8000-8080/tcp")
	fmt.Println(list, err)
	fmt.Println(list.Rules[0].Name, list.Rules[0].Port)

	_, err = allow.Parse("db:5432,443")
	fmt.Println(err)
	// Output:
	// db:5432,198.51.100.0/24:443,*.example.com:8000-8080/tcp <nil>
	// db 5432
	// invalid rule "443": the peer is missing; each rule needs its own, as in "web:80,web:443" or "any:443"
}

var canonical = map[string]string{
	"none":                          "none",
	" ANY\r\n":                      "any",
	"\ufeff\"Web:80,\r\n db \"":     "web:80,db",
	"web,,db,":                      "web,db",
	"any:443":                       "0.0.0.0/0:443,[::/0]:443",
	"any,web":                       "0.0.0.0/0,::/0,web",
	"*":                             "*",
	"web:80-80/TCP":                 "web:80/tcp",
	"monitor/icmp":                  "monitor/icmp",
	"10.0.0.0/8/udp":                "10.0.0.0/8/udp",
	"192.0.2.1/32:53":               "192.0.2.1:53",
	"2001:db8::1:443":               "2001:db8::1:443",
	"[2001:DB8::1]:443":             "[2001:db8::1]:443",
	"2001:db8::/32:443":             "[2001:db8::/32]:443",
	"[2001:db8::]/32:443/sctp":      "[2001:db8::/32]:443/sctp",
	"example.shop.:1-65535,my_db-2": "example.shop.:1-65535,my_db-2",
	"@Internet:443/tcp db":          "@internet:443/tcp,db",
	"@Host:80/tcp @host":            "@host:80/tcp,@host",
	"[ff00::686f:7374]:80/tcp":      "@host:80/tcp",
	"@REFUSE, @internet":            "@internet,@refuse",
	"none @refuse":                  "none,@refuse",
	`"web" 'db'`:                    "web,db",
	"[2001:db8::/32]":               "2001:db8::/32",
	"[10.0.0.1]/tcp":                "10.0.0.1/tcp",
}

func TestParse(t *testing.T) {
	for text, want := range canonical {
		list, err := allow.Parse(text)
		require.NoError(t, err, text)
		require.Equal(t, want, list.String(), text)
	}
}

// mistakes maps invalid texts to the cause that the error must name.
var mistakes = map[string]string{
	"[2001:db8::1]443":            "a port needs a colon",
	"[2001:db8::/3]2":             "a port needs a colon",
	"[192.0.2.1]0":                "a port needs a colon",
	"[2001:db8::1]:80:443":        "one port or range",
	"[2001:db8::1":                "unmatched bracket",
	"[2001:db8::g]:443":           "invalid IP address",
	"[db]:80":                     "brackets enclose only",
	"2001:db8::1:50000":           "needs brackets before a port",
	"2001:db8::1:8000-8080":       "needs brackets before a port",
	"2001:db8:0:0:0:0:0:1:443":    "needs brackets before a port",
	"*. example.com":              `remove the space after "*."`,
	"*.\nexample.com":             `remove the space after "*."`,
	"*.\u200bexample.com":         `'\u200b' within the rule`,
	"exam\u00adple.com":           `'\u00ad' within the rule`,
	`*."example.com"`:             `'"' within the rule`,
	"any except db":               "no exceptions",
	"@internet but not 192.0.2.1": "no exceptions",
	"any,!db":                     "no exceptions",
	"db:5432;web:80":              "separate rules with commas",
	"db:53/tcp+udp":               "separate rules with commas",
	"db:80:443":                   "one port or range",
	"10.0.0.1:80:443":             "one port or range",
	"10.0.0.0/8:80:443":           "one port or range",
	"db:53/tcp/udp":               "one protocol",
	"db/udp:53":                   "port comes before the protocol",
	"tcp:db:53":                   "protocol follows a slash",
	"db:53:udp":                   "protocol follows a slash",
	"db/5432":                     "a port follows a colon",
	"any/443":                     "a port follows a colon",
	"10.0.0.1/443":                "a port follows a colon",
	"example.com.443":             "a port follows a colon",
	"10.0.0.1-10.0.0.9":           "as a prefix",
	"10.0.0.*":                    "as a prefix",
	`["web", "db"]`:               "within the rule",
	"[]":                          "not an array",
	"- web\n- db":                 "not an array",
	"@internt":                    "valid: @host, @internet, @refuse",
	"@host.":                      "valid: @host",
	"@host/24":                    "prefix",
	"@internet.":                  "valid: @host, @internet, @refuse",
	"db,@reject":                  "valid: @host, @internet, @refuse",
	"db,@refuse:443":              "option of the whole list",
	"@refuse":                     `write "none,@refuse"`,
	"any,@refuse":                 "nothing to refuse",
	"all,@refuse":                 `write "any"`,
	" , ":                         `write "none"`,
	"All":                         `write "any"`,
	"web,none":                    `"none" must be the whole list`,
	"web:80,8000-8080":            `"8000-8080": the peer is missing`,
	":80":                         "the peer is missing",
	"web:":                        "a port is a number",
	"web:0":                       "a port is a number",
	"web:65536":                   "a port is a number",
	"web:http":                    "a port is a number",
	"web:90-80":                   "lower end",
	"web:80/quic":                 "unknown protocol",
	"web:8/icmp":                  "ICMP has no ports",
	"https://example.com":         "instead of a URL",
	"10.0.0.1/8":                  "write 10.0.0.0/8 for the subnet, or 10.0.0.1 for the address",
	"10.0.0.0/33":                 "invalid IP address or prefix",
	"10.0.0.256":                  "invalid IP address",
	"::ffff:10.0.0.1":             "without the prefix ::ffff",
	"fe80::1%eth0":                "invalid IP address",
	"api.*.example.com":           "whole first label",
	"*example.com":                "whole first label",
	"a..b":                        "1 to 63 characters",
	"bücher.example":              "invalid character 'ü'",
	"web;db":                      "invalid character ';'",
	"web\x1b[2J":                  `"web\x1b[2j"`,
}

func TestParseErrors(t *testing.T) {
	for text, want := range mistakes {
		_, err := allow.Parse(text)
		assert.ErrorContains(t, err, want, "%q", text)
	}
	for _, text := range []string{strings.Repeat("a,", 257), strings.Repeat("a", 10<<20)} {
		_, err := allow.Parse(text)
		require.ErrorContains(t, err, "a list may have 256")
	}
}

// slips maps the faulty texts that a state file may hold to a part of their warning.
var slips = map[string]string{
	"host:80":                  `write "@host"`,
	"db:53/tcp,udp":            `"udp" is for a workload called udp; write a protocol after a peer`,
	"tcp:443":                  "a workload called tcp",
	"web:80,https":             "write a port number",
	"internet:443":             `write "@internet"`,
	"db,refuse":                `write "@refuse"`,
	"false":                    `"none" to deny everything`,
	"example,com":              "remove the separator",
	"web,-db":                  "no exceptions",
	"0.0.0.0/0,::/0,except,db": "no exceptions",
	"0.0.0.0/0,::/0,db":        "adds nothing",
	"::/0,2001:db8::/32":       "adds nothing",
	"0.0.0.0:443":              `write "any"`,
	"[::]:443":                 `write "any"`,
	"2001:db8::1:443":          `write "[2001:db8::1]:443"`,
	"*.,example.com":           "allows all outside names",
	"*,example.com:443":        `follows "*"`,
	"api.,example.com":         "final dot",
	"10.0.0.1-9":               "not for addresses",
	"10.0.0.l:80":              "not for addresses",
}

func TestWarnings(t *testing.T) {
	for text, want := range slips {
		list, err := allow.Parse(text)
		require.NoError(t, err, text)
		require.Equal(t, text, list.String(), "a stored list keeps its meaning")
		assert.Contains(t, strings.Join(list.Warnings(), "\n"), want, text)
	}
	for _, text := range []string{
		"any", "none", "*", "any,*", "any,api.example.com", "any:443,db", "0.0.0.0/0,2001:db8::1", "example.com,*", "example.shop.",
		"udp.weave.local", "dns:53", "@host:80,db", "@internet:443,db,@refuse", "2001:db8::53", "[2001:db8::1:443]:1-65535", "10.0.0.1.nip.io",
	} {
		list, err := allow.Parse(text)
		require.NoError(t, err, text)
		assert.Empty(t, list.Warnings(), text)
	}
}

func TestCheckNew(t *testing.T) {
	for text, want := range map[string]string{
		"web:53/tcp,udp": `write "web:53/tcp,web:53/udp"`,
		"web:53 UDP":     `write "web:53/udp"`,
		"web:80,icmpv6":  `write "web:80,web/icmp"`,
		"db,tcp:443":     `write "any:443/tcp"`,
		"icmp":           `write "any/icmp"`,
		"0.0.0.0:443":    `write "any:443"`,
		"[::]:53/udp":    `write "any:53/udp"`,
		"10.0.0.1-9":     "write a prefix",
	} {
		list, err := allow.Parse(text)
		require.NoError(t, err, text)
		assert.ErrorContains(t, list.CheckNew(nil), want, text)
		assert.NoError(t, list.CheckNew(list), "a stored list stays valid")
	}

	// These rules match as soon as something has the name or the address.
	for _, text := range []string{"any", "none", "any:443", "udp.weave.local", "udp.shop", "host,http", "db.2024-01", "2001:db8::1:443"} {
		list, err := allow.Parse(text)
		require.NoError(t, err, text)
		assert.NoError(t, list.CheckNew(nil), text)
	}
}

// One stray character within a rule must never silently allow more than was intended: all outside names, all ports of an
// address, or another address.
func TestStrayCharacterIsNeverSilentlyWider(t *testing.T) {
	for _, text := range []string{"*.example.com:443", "[2001:db8::1]:443", "[2001:db8::/32]:443/tcp", "db:53/udp", "@internet:443", "@host:80", "192.0.2.0/24:80"} {
		want, err := allow.Parse(text)
		require.NoError(t, err)
		for i := 1; i < len(text); i++ {
			for _, stray := range []string{" ", ",", "\n", `"`, "\u200b", ";", ""} {
				typed := []string{text[:i] + stray + text[i:]}
				if strings.Contains(":]/", text[i:i+1]) && !strings.Contains(text[i:], "1]") && !strings.Contains(text[i:], "/32") {
					typed = append(typed, text[:i]+stray+text[i+1:]) // in place of the punctuation
				}
				for _, typed := range typed {
					got, err := allow.Parse(typed)
					if err != nil || len(got.Warnings()) > 0 {
						continue
					}
					for _, r := range got.Rules {
						assert.NotContains(t, []string{"*", "*."}, r.Name, "%q", typed)
						assert.True(t, !r.Prefix.IsValid() || r == want.Rules[0], "%q has the rule %s", typed, r)
					}
				}
			}
		}
	}
}

func TestJSON(t *testing.T) {
	type lists struct{ From, To *allow.List }
	data, err := json.Marshal(lists{To: &allow.List{}})
	require.NoError(t, err)
	require.JSONEq(t, `{"From":null,"To":"none"}`, string(data))
	var got lists
	require.NoError(t, json.Unmarshal(data, &got))
	require.Equal(t, lists{To: &allow.List{}}, got)

	_, err = json.Marshal(allow.List{Rules: []allow.Rule{{Name: "db"}, {Port: 80}}})
	require.ErrorContains(t, err, `invalid rule 2, ":80": a rule needs either a name or a prefix`)
}

// Nodes store a list as its text, so the text of every valid list must mean the same list.
func TestTextKeepsRules(t *testing.T) {
	random := rand.New(rand.NewPCG(78, 1))
	names := []string{"web", "any", "none", "1234", "a.b", "*.a.b.", "*", "a:b", "a,b", "tcp", "10.0.0.1", "-", "*.", "except", allow.Internet, allow.Host, "@refuse"}
	valid := 0
	for range 5000 {
		r := allow.Rule{Protocol: []allow.Protocol{0, 0, allow.TCP, allow.ICMP, 47}[random.IntN(5)], Port: uint16(random.IntN(3))}
		r.LastPort = uint16(3 * random.IntN(2))
		if random.IntN(2) == 0 {
			r.Name = names[random.IntN(len(names))]
		} else {
			addr := netip.MustParseAddr([]string{"192.0.2.77", "2001:db8::80"}[random.IntN(2)])
			r.Prefix, _ = addr.Prefix(addr.BitLen() >> random.IntN(4))
		}
		want := allow.List{Rules: []allow.Rule{r, {Name: "db"}}[:1+random.IntN(2)], Refuse: random.IntN(2) == 0}
		if text, err := want.MarshalText(); err == nil {
			valid++
			var got allow.List
			require.NoError(t, got.UnmarshalText(text))
			require.Equal(t, want, got)
		}
	}
	require.Greater(t, valid, 1000)
}

func FuzzParse(f *testing.F) {
	for _, texts := range []map[string]string{canonical, mistakes, slips} {
		for text := range texts {
			f.Add(text)
		}
	}
	f.Fuzz(func(t *testing.T, text string) {
		list, err := allow.Parse(text)
		if err != nil {
			return
		}
		again, err := allow.Parse(list.String())
		require.NoError(t, err)
		require.Equal(t, list, again)
		for _, warning := range list.Warnings() {
			require.NotContains(t, warning, "%!")
		}
		if list.CheckNew(nil) != nil {
			require.NotEmpty(t, list.Warnings(), "a stored list gets a warning instead")
		}
		if list != nil {
			require.Equal(t, strings.Contains(strings.ToLower(text), "@refuse"), list.Refuse)
		}
	})
}
