package userinput

import (
	"fmt"
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Word processors, wikis and chat programs replace spaces, hyphens and quotes by characters that look
// the same. Neither a shell nor systemd nor YAML takes those characters for syntax, so a pasted flag
// would become part of a value or of a peer's name. The parsers of flags and YAML accept that, and
// a lost password flag would leave the traffic unencrypted. The errors in this file never contain
// the text, because it may be a password.

// These are the contents of character classes.
const (
	invisible = `\p{Cf}\x{FE00}-\x{FE0F}`
	spaces    = `\v\f\x{85}\x{A0}\x{1680}\x{2000}-\x{200A}\x{2028}\x{2029}\x{202F}\x{205F}\x{3000}`
	dashes    = `\x{2010}-\x{2015}\x{2212}\x{FE58}\x{FE63}\x{FF0D}`
	quotes    = `\x{AB}\x{BB}\x{2018}-\x{201F}\x{2039}\x{203A}\x{FF02}\x{FF07}`
)

// The first group of each expression is the character to blame.
var (
	lookalike     = regexp.MustCompile(`([` + invisible + spaces + dashes + quotes + `])`)
	hiddenFlag    = regexp.MustCompile(`([` + invisible + spaces + `])["']?[-` + dashes + `]+\pL`)
	hiddenComment = regexp.MustCompile(`([` + spaces + `])#`)
	falseHyphen   = regexp.MustCompile(`^-?([` + dashes + `])`)
	falseQuote    = regexp.MustCompile(`^[` + invisible + spaces + `]*([` + quotes + `])`)

	// Spaces separate peers, whichever kind they are. Invisible characters would do so too.
	brokenPeer = regexp.MustCompile(`([` + dashes + quotes + `])`)
	splitPeer  = regexp.MustCompile(`[\pL\pN.:-]([` + invisible + `])+[\pL\pN.:-]`)
)

// CheckValue returns an error if the value of a flag has a character that was meant as syntax.
func CheckValue(flag, value string) error {
	if r, found := find(hiddenFlag, value); found {
		return fmt.Errorf("%s hides the flag after it; replace it with an ordinary space", describe(r))
	}

	// Any other character may be part of a password that the whole cluster uses.
	if flag == "password" {
		return nil
	}

	if r, found := find(falseHyphen, value); found {
		return fmt.Errorf(`%s does not start a flag; type "--"`, describe(r))
	}
	if r, found := find(falseQuote, value); found {
		return fmt.Errorf(`%s does not quote a value; type " or '`, describe(r))
	}
	return nil
}

// CheckUnquoted returns an error if a value without quotes has swallowed the comment at the end of its line.
func CheckUnquoted(value string) error {
	if r, found := find(hiddenComment, value); found {
		return fmt.Errorf("%s hides the comment after it; replace it with an ordinary space", describe(r))
	}
	return nil
}

// CheckPeers is like [CheckValue] for a word that lists peers.
func CheckPeers(word string) error {
	if err := CheckValue("", word); err != nil {
		return err
	}

	for _, expression := range []*regexp.Regexp{brokenPeer, splitPeer} {
		if r, found := find(expression, word); found {
			return fmt.Errorf("%s cannot be part of a peer's address; type the address again", describe(r))
		}
	}
	return nil
}

// CheckWords is like [CheckValue] for a command line whose flags are not known.
func CheckWords(words []string) error {
	flag := "" // the flag to which the next word may belong
	for _, word := range words {
		value := word
		if strings.HasPrefix(word, "-") && flag != "password" {
			var name string
			name, value, _ = strings.Cut(word, "=")
			if what := Lookalike(name); what != "" {
				return fmt.Errorf("the name of a flag contains %s; type it again", what)
			}
			flag = strings.TrimLeft(name, "-")
		}

		if err := CheckValue(flag, value); err != nil {
			return err
		}
		if word != "--"+flag {
			flag = ""
		}
	}
	return nil
}

// Lookalike describes the first character of text that is invisible, or that only looks like a space, a
// hyphen or a quote. It returns "" if there is no such character.
func Lookalike(text string) string {
	if r, found := find(lookalike, text); found {
		return describe(r)
	}
	return ""
}

func find(expression *regexp.Regexp, text string) (r rune, found bool) {
	match := expression.FindStringSubmatch(text)
	if match == nil {
		return 0, false
	}

	r, _ = utf8.DecodeRuneInString(match[1])
	return r, true
}

// describe names a character that lookalike matches.
func describe(r rune) string {
	const minus = '\u2212'

	var kind string
	switch {
	case r == '\u00a0' || r == '\u202f':
		kind = "a no-break space"
	case unicode.IsSpace(r):
		kind = "an unusual space"
	case unicode.Is(unicode.Pd, r) || r == minus:
		kind = "a typographic dash"
	case unicode.IsPunct(r):
		kind = "a typographic quote"
	default:
		kind = "an invisible character"
	}
	return fmt.Sprintf("%s (%U)", kind, r)
}
