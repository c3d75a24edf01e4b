// Package size parses and formats the sizes that users type. Units are binary, so 64M, 64Mi and
// 64MiB all mean 64 x 2^20 bytes. Decimal units such as MB are rejected, because the storage
// industry uses them with both meanings.
package size

import (
	"errors"
	"fmt"
	"math"
	"math/big"
	"strconv"
	"strings"
)

// Help describes the size syntax in flag help.
const Help = "64M, 1GiB, 1.5G or a number of bytes; units are binary (K=1024)"

// Errors.
var (
	ErrSyntax = errors.New("invalid size")           // wrapped by every error of Parse
	ErrZero   = errors.New("must be greater than 0") // for callers that need a positive size
)

const prefixes = "KMGTPE"

// Parse returns the number of bytes in a size such as "4096", "64M", "1GiB" or "1.5 G". The number
// may have a fraction if the result is a whole number of bytes. The result is never negative and
// never rounded. The unit may be written in any case.
func Parse(s string) (int64, error) {
	t := strings.TrimSpace(s)
	if strings.Contains(t, ",") { // 1,500G is 1.5G in some countries and 1500G in others
		return 0, fmt.Errorf("%w %q: a comma is ambiguous: write a fraction with a point, as in 1.5G, "+
			"and thousands without a separator, as in 1500G", ErrSyntax, s)
	}
	i := strings.IndexFunc(t, func(r rune) bool { return (r < '0' || r > '9') && r != '.' })
	num, unit := t, ""
	if i >= 0 {
		num, unit = t[:i], strings.TrimSpace(t[i:])
	}
	if num == "" {
		return 0, fmt.Errorf("%w %q: must be a number with an optional unit, such as 64M or 1.5GiB", ErrSyntax, s)
	}
	shift, err := exponent(unit)
	if err != nil {
		return 0, fmt.Errorf("%w %q: %w", ErrSyntax, s, err)
	}
	// SetString also accepts fractions, exponents and signs, but the scan above allows only digits
	// and dots.
	r, ok := new(big.Rat).SetString(num)
	if strings.HasSuffix(num, ".") || strings.HasPrefix(num, ".") || !ok {
		return 0, fmt.Errorf("%w %q: must be a number with an optional unit, such as 64M or 1.5GiB", ErrSyntax, s)
	}
	r.Mul(r, new(big.Rat).SetInt(new(big.Int).Lsh(big.NewInt(1), shift)))
	if !r.IsInt() {
		return 0, fmt.Errorf("%w %q: must be a whole number of bytes", ErrSyntax, s)
	}
	if !r.Num().IsInt64() {
		return 0, fmt.Errorf("%w %q: the maximum is %s", ErrSyntax, s, Format(math.MaxInt64))
	}
	return r.Num().Int64(), nil
}

// exponent returns the power of two for a unit. "" and "B" mean bytes.
func exponent(unit string) (uint, error) {
	upper := strings.ToUpper(unit)
	if upper == "" || upper == "B" {
		return 0, nil
	}
	i := strings.IndexByte(prefixes, upper[0])
	if i < 0 {
		return 0, fmt.Errorf("unknown unit %q: use K, M, G, T, P or E (binary)", unit)
	}
	switch upper[1:] {
	case "", "I", "IB":
		return uint(10 * (i + 1)), nil
	case "B":
		return 0, fmt.Errorf("decimal unit %q is not supported: use the binary unit %c or %ciB", unit, prefixes[i], prefixes[i])
	}
	return 0, fmt.Errorf("unknown unit %q: use K, M, G, T, P or E (binary)", unit)
}

// Format formats n in the largest unit that gives a value of at least 1, with one decimal place if
// needed: "64 MiB", "1.5 GiB", "512 B".
func Format(n int64) string {
	if n < 1024 && n > -1024 {
		return fmt.Sprintf("%d B", n)
	}
	v, i := float64(n)/1024, 0
	// 1023.95 would be written as 1024.0.
	for math.Abs(v) >= 1023.95 && i < len(prefixes)-1 {
		v /= 1024
		i++
	}
	num := strings.TrimSuffix(strconv.FormatFloat(v, 'f', 1, 64), ".0")
	return fmt.Sprintf("%s %ciB", num, prefixes[i])
}
