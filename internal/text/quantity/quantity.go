// Package quantity parses the durations and whole numbers that users type.
package quantity

import (
	"errors"
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// The errors of this package complete a sentence that names the invalid value.
var (
	ErrDuration = errors.New("must be a duration with a unit, such as 20s, 1h30m, 7d or 1y")
	ErrTooLong  = errors.New("must be a duration of less than 292 years")
	ErrInteger  = errors.New("must be a number within the flag's range")
)

// hoursPerUnit has the units that Go's notation does not have. A day always has 24 hours.
var hoursPerUnit = map[string]time.Duration{"d": 24, "w": 7 * 24, "y": 365 * 24}

var (
	durationTerm = regexp.MustCompile(`^(\d+\.?\d*|\.\d+)\s*([^\d\s.]+)\s*`)
	monthOrMin   = regexp.MustCompile(`^[^hHsS]*M[^hHsS]*$`)
)

// Duration parses a duration in Go's notation, with the additional units d, w and y for 1, 7 and
// 365 days. Case and spaces between the numbers and units do not matter. Only 0 needs no unit.
func Duration(text string) (time.Duration, error) {
	rest, negative := strings.CutPrefix(strings.ToLower(strings.TrimSpace(text)), "-")
	if !negative {
		rest = strings.TrimPrefix(rest, "+")
	}
	if rest == "0" {
		return 0, nil
	}
	if decimal.MatchString(rest) {
		return 0, fmt.Errorf("missing unit: %w", ErrDuration)
	}
	var sum time.Duration
	for first := true; first || rest != ""; first = false {
		term := durationTerm.FindStringSubmatch(rest)
		if term == nil {
			return 0, ErrDuration
		}
		d, err := parseTerm(term[1], term[2])
		if err != nil {
			return 0, err
		}
		if d > math.MaxInt64-sum {
			return 0, ErrTooLong
		}
		sum, rest = sum+d, rest[len(term[0]):]
	}
	if negative {
		return -sum, nil
	}
	return sum, nil
}

func parseTerm(number, unit string) (time.Duration, error) {
	factor := time.Duration(1)
	if hours, long := hoursPerUnit[unit]; long {
		factor, unit = hours, "h"
	}
	if _, err := time.ParseDuration("1" + unit); err != nil {
		return 0, ErrDuration
	}
	d, err := time.ParseDuration(number + unit)
	if err != nil || d > math.MaxInt64/factor {
		return 0, ErrTooLong
	}
	return d * factor, nil
}

// MayMeanMonths reports whether a duration has a capital M, which Duration reads as minutes, without
// hours or seconds that confirm this reading.
func MayMeanMonths(text string) bool { return monthOrMin.MatchString(text) }

var decimal = regexp.MustCompile(`^[+-]?\d+(_\d+)*$`)

// Integer parses a whole number between least and most. The number is decimal, even with leading
// zeros, unless it has the prefix 0x, 0o or 0b. Underscores may separate its digits.
func Integer(text string, least, most int64) (int64, error) {
	base := 0
	if text = strings.TrimSpace(text); decimal.MatchString(text) {
		text, base = strings.ReplaceAll(text, "_", ""), 10
	}
	n, err := strconv.ParseInt(text, base, 64)
	if err != nil || n < least || n > most {
		return 0, ErrInteger
	}
	return n, nil
}
