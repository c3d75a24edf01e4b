// Package redact finds the passwords inside URLs and lists of options, so that they can be kept
// out of messages and stored state.
package redact

import (
	"regexp"
	"strings"
)

// Mask is shown in place of a secret.
const Mask = "***"

// secretWord matches the end of a name such as PGPASSWORD. The word "pass" must stand alone, because it
// also ends "bypass".
const secretWord = `passw(?:or)?d|passphrase|pwd|secret|token|(?:api|access|secret)[_-]?key|(?:^|[^a-z0-9])pass`

// password has one alternative for password=VALUE, and one for scheme://USER:VALUE@, which iSCSI
// URLs write as USER%VALUE@. The group of the alternative that matches is the password.
var password = regexp.MustCompile(`(?i)(?:` + secretWord + `)=([^\s,;&]+)|://[^/@\s:%]*[:%]([^/\s]+)@`)

// spans returns the start and the end of each password in text.
func spans(text string) (out [][2]int) {
	for _, m := range password.FindAllStringSubmatchIndex(text, -1) {
		out = append(out, [2]int{max(m[2], m[4]), max(m[3], m[5])}) // the other group is at -1
	}
	return out
}

// Passwords returns the passwords inside text.
func Passwords(text string) (out []string) {
	for _, s := range spans(text) {
		out = append(out, strings.Trim(text[s[0]:s[1]], `"'`))
	}
	return out
}

// Text returns text with Mask in place of each password.
func Text(text string) string {
	var b strings.Builder
	from := 0
	for _, s := range spans(text) {
		b.WriteString(text[from:s[0]] + Mask)
		from = s[1]
	}
	return b.String() + text[from:]
}

// Address returns an address or a URL without the parts that can hold a secret: what precedes an at
// sign, and the query.
func Address(text string) string {
	if at := strings.LastIndexByte(text, '@'); at >= 0 {
		scheme, _, isURL := strings.Cut(text[:at], "://")
		text = Mask + text[at:]
		if isURL {
			text = scheme + "://" + text
		}
	}
	if before, _, ok := strings.Cut(text, "?"); ok {
		return before + "?" + Mask
	}
	if strings.HasPrefix(text, "bh1-") { // a join token in the place of an address
		return Mask
	}
	return text
}
