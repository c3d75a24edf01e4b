package lvm

import (
	"cmp"
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
)

// letters lists the unit letters in ascending order. Sectors and bytes are handled separately.
const letters = "kmgtpe"

// parseSize parses a size as LVM2 does. Units are powers of 1024 regardless of their case, and unit
// applies to a number without a suffix. The result is in bytes, rounded down to whole sectors.
func parseSize(s string, unit byte) (uint64, error) {
	v, suffix, ok := splitSize(s)
	scale := scaleOf(cmp.Or(suffix, unit)|0x20, 1024)
	switch {
	case !ok || v*scale >= 1<<63:
		return 0, usagef("invalid size %.80q: expected a value such as 100m or 20g", s)
	case scale == 1 && uint64(v)%512 != 0:
		return 0, usagef("the size %s is not a multiple of 512 bytes", s)
	}
	return uint64(v*scale) &^ 511, nil
}

var sizeSyntax = regexp.MustCompile(`^(\d+\.?\d*|\.\d+)(?:([bBsS])|([kKmMgGtTpPeE])(?:i?[bB])?)?$`)

// splitSize returns the number of a size and the letter of its unit, which is 0 if there is none.
func splitSize(s string) (v float64, unit byte, ok bool) {
	m := sizeSyntax.FindStringSubmatch(s)
	if m == nil {
		return 0, 0, false
	}
	v, err := strconv.ParseFloat(m[1], 64)
	return v, (m[2] + m[3] + "\x00")[0], err == nil
}

// scaleOf returns the number of bytes in a unit, given its lowercase letter.
func scaleOf(unit byte, base float64) float64 {
	if unit == 's' {
		return 512
	}
	return math.Pow(base, float64(strings.IndexByte(letters, unit)+1))
}

// units controls how sizes are printed: the letter of --units, and the suffix.
type units struct {
	letter byte
	factor uint64 // the 4 in --units 4m; 0 means 1
	bare   bool   // --nosuffix
}

func parseUnits(s string) (units, error) {
	number := strings.TrimRight(s, "hHrRbBsSkKmMgGtTpPeE")
	u := units{letter: 'r'}
	if len(s)-len(number) != 1 {
		return u, usagef("invalid --units %q: must be one of h r b s k m g t p e, "+
			"or the uppercase letter for powers of 1000", s)
	}
	u.letter = s[len(s)-1]
	if number != "" {
		n, err := strconv.ParseUint(number, 10, 32)
		if err != nil || n == 0 || strings.IndexByte("hHrR", u.letter) >= 0 {
			return u, usagef("invalid --units %q: a custom unit must be a positive number "+
				"followed by one of b s k m g t p e", s)
		}
		if n > 1 {
			u.factor = n
		}
	}
	return u, nil
}

// size formats a number of bytes.
func (u units) size(n uint64) string {
	letter := u.letter
	base := 1024.0
	if letter < 'a' && letter != 'B' && letter != 'S' {
		base = 1000
	}
	lower := letter | 0x20
	if lower == 'h' || lower == 'r' {
		if n == 0 {
			return "0" + u.suffix(' ')
		}
		u.bare = false // an auto-scaled number is meaningless without its unit
		i := 0
		for i < len(letters)-1 && float64(n) >= math.Pow(base, float64(i+2)) {
			i++
		}
		mark, value := "", float64(n)/math.Pow(base, float64(i+1))
		number := strconv.FormatFloat(value, 'f', 2, 64)
		if shown, err := strconv.ParseFloat(number, 64); err == nil && lower == 'r' && shown > value {
			mark = "<"
		}
		c := letters[i]
		if base == 1000 {
			c -= 0x20
		}
		return mark + number + u.suffix(c)
	}

	scale, mark := 1.0, letter
	switch lower {
	case 'b', 's':
		mark = letter &^ 0x20
		if lower == 's' {
			scale = 512
		}
	default:
		scale = math.Pow(base, float64(strings.IndexByte(letters, lower)+1))
	}
	if u.factor > 0 {
		scale, mark = scale*float64(u.factor), 'U'
	}
	switch {
	case n == 0:
		return "0" + u.suffix(mark)
	case mark == 'B' || mark == 'S':
		return strconv.FormatUint(n/uint64(scale), 10) + u.suffix(mark)
	}
	return strconv.FormatFloat(float64(n)/scale, 'f', 2, 64) + u.suffix(mark)
}

func (u units) suffix(c byte) string {
	if u.bare {
		return ""
	}
	return string(c)
}

// humanSize formats a number of bytes for a message, such as "12.00 MiB".
func humanSize(n uint64) string { return units{letter: 'r'}.long(n) }

// long formats a size with the full name of its unit, as the display commands do.
func (u units) long(n uint64) string {
	u.bare = false
	s := u.size(n)
	number, letter := s[:len(s)-1], s[len(s)-1]
	switch {
	case letter == ' ':
		return number + "   "
	case letter == 'B':
		return number + " B "
	case letter == 'S':
		return number + " Se"
	case letter == 'U':
		return number + " Un"
	case letter == 'K':
		return number + " kB"
	case letter < 'a':
		return fmt.Sprintf("%s %cB", number, letter)
	}
	return fmt.Sprintf("%s %ciB", number, letter&^0x20)
}
