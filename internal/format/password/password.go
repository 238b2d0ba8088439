// Package password recognizes passwords that an attacker would guess. It is a heuristic: it finds common
// accidents, and cannot prove that a password is strong.
package password

import (
	"encoding/base64"
	"math"
	"regexp"
	"strings"
	"sync"
	"unicode"
	"unicode/utf8"
)

// minBits is the least entropy that passes. The legacy handshake allows offline guessing at the cost of
// one SHA-256 each, and the estimate is too high for text that a person chose. 13 random letters and
// digits are just enough.
const minBits = 75

var (
	// setting matches the start of a line from a configuration file, such as "export PASSWORD=".
	setting = lazyPattern(`(?i)^(export )?[\w.-]*(pass|pwd|secret|key)[\w.-]*\s*[=:]\s*`)

	// padded matches at least 13 encoded bytes with padding, and emptySetting matches the names that people give to settings.
	padded       = lazyPattern(`^[\w-]{18,}=+$`)
	emptySetting = lazyPattern(`^([A-Z_-]+|[a-z_-]+)=$`)

	// placeholder matches text that a tool should have replaced with the password, or has printed instead.
	placeholder = lazyPattern(`(?s)^(` + strings.Join([]string{
		`[$%#]\{.*\}`, `\$\(.*\)`, "`.*`", `\$([A-Z_]+|[a-z_]+|env:\w+)`, // shells, Terraform, Puppet
		`(.*\s)?\{[{%].*[%}]\}.*`, `<.*>`, `%!\w\(.*\)`, `\[object Object\]`, // Go, Jinja, ERB, JavaScript
		`%\w+%`, `@\w+@`, `__\w+__`, `[A-Z]+(_[A-Z]+)+`, // Windows, autoconf, sed
		`(/[a-z\d._-]+){2,}`, `[a-z+]+://.*`, `--[a-z-]+(=.*)?`, `(\d+\.){3}\d+(:\d+)?`, // a path, a reference, the next argument
		`.*/dev/u?random\b.*`, `openssl rand .*`, // the command that was to print the password
		`(?i:error\b.*|.*\bnot (set|found|defined)\b.*)`,
		`(e3b0c44298fc|01ba4719c80b|d41d8cd98f00|68b329da9893).*`, // SHA-256 and MD5 of an unset variable
	}, "|") + `)$`)

	// comment matches a line of prose in a configuration file, and PEM armour.
	comment = lazyPattern(`^([#;]+|//|--)(\s|$)|^#.*\s|^-----`)

	// commonWord matches the words, years and keyboard patterns that people and examples put into passwords.
	commonWord = lazyPattern(`(?i)p[a@4][s$5]{2}(w[o0]?rd|wd|phrase)|[s$5][e3]cr[e3]t|(change|replace)[ _-]?(me|it|this)|` +
		`(over)?weaver?|kubernetes|docker|cluster|network|production|default|example|placeholder|undefined|redacted|` +
		`admin|letmein|welcome|qwerty(uiop)?|asdf(gh(jkl)?)?|super|secure|strong|your|here|correct|horse|battery|staple|` +
		`i?love(you)?|forever|monkey|dragon|football|baseball|princess|sunshine|master|shadow|trustno1|whatever|this ?is|test(ing)?|` +
		`company|staging|spring|summer|autumn|winter|(19|20)\d\d|1q2w3e|4r5t6y|q1w2e3|r4t5y6|1qaz|2wsx|3edc|4rfv|zaq1|qazwsx|zxcvbnm?`)
)

// lazyPattern compiles a pattern on first use, because every program that imports the mesh links this package.
func lazyPattern(pattern string) func() *regexp.Regexp {
	return sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(pattern) })
}

// IsPlaceholder reports whether a password consists only of text that was never meant to be the
// password, such as a template's variable that nobody has replaced.
func IsPlaceholder(password string) bool {
	return !isRandomBytes(password) && secretPart(password) == ""
}

func isRandomBytes(password string) bool {
	return !utf8.ValidString(password) && len(password)*8 >= minBits
}

// secretPart joins the lines of a document, without its comments and placeholders, which are public.
func secretPart(password string) string {
	var secret []string
	for line := range strings.Lines(password) {
		line = unwrap(line)
		if !isPadded(line) {
			line = unwrap(setting().ReplaceAllString(line, ""))
		}
		if line != "" && !placeholder().MatchString(line) && !comment().MatchString(line) {
			secret = append(secret, line)
		}
	}
	return strings.Join(secret, "")
}

// isPadded reports whether the "=" at the end of a line is the padding of base64 or base32. Such a line can contain
// "key" or "pwd" by chance, and would then look like a setting without a value.
func isPadded(line string) bool {
	return len(line)%4 == 0 && padded().MatchString(line) && !emptySetting().MatchString(line)
}

// Weakness returns why a password is guessable, as a phrase such as "is short or predictable", or "" if
// it finds no reason. The result never quotes the password.
func Weakness(password string) string {
	if isRandomBytes(password) {
		return ""
	}

	text := secretPart(password)
	if text == "" {
		return "looks like a placeholder or a comment"
	}
	if entropy(text) < minBits {
		return "is short or predictable"
	}
	// A Kubernetes Secret is easily encoded twice.
	if decoded, err := base64.StdEncoding.DecodeString(text); err == nil && isASCIIText(decoded) {
		return Weakness(string(decoded))
	}
	return ""
}

// unwrap removes the white space, quotes and byte-order mark around a value.
func unwrap(s string) string { return strings.Trim(s, " \t\r\n\"'\uFEFF") }

func isASCIIText(b []byte) bool {
	return !strings.ContainsFunc(string(b), func(r rune) bool { return r > '~' || r < ' ' && r != '\n' })
}

// entropy estimates the bits in a text. A common word counts as one character, and repetitions and
// sequences such as "1234" count only once.
func entropy(text string) float64 {
	runes := []rune(commonWord().ReplaceAllString(text, "w"))
	count, seen := 0, map[[3]rune]bool{}
	for i, r := range runes {
		if i >= 2 {
			trigram, step := [3]rune(runes[i-2:]), r-runes[i-1]
			predictable := seen[trigram] || step >= -1 && step <= 1 && step == runes[i-1]-runes[i-2]
			if seen[trigram] = true; predictable {
				continue
			}
		}
		count++
	}
	return float64(count) * math.Log2(alphabetSize(runes))
}

// alphabetSize adds up the sizes of the character classes that a text uses.
func alphabetSize(runes []rune) float64 {
	var digits, lower, upper, other float64
	for _, r := range runes {
		switch {
		case unicode.IsDigit(r):
			digits = 10
		case unicode.IsLower(r):
			lower = 26
		case unicode.IsUpper(r):
			upper = 26
		default:
			other = 10 // people use few of the punctuation marks
		}
	}
	return digits + lower + upper + other
}
