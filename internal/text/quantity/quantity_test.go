package quantity

import (
	"errors"
	"testing"
	"time"
)

func TestDuration(t *testing.T) {
	const day = 24 * time.Hour
	for text, want := range map[string]time.Duration{
		"0": 0, "1d": day, "1.5d": 36 * time.Hour, "1d12h": 36 * time.Hour, "2w": 14 * day, "1y": 365 * day, " 90 D ": 90 * day,
		"1H 30M": 90 * time.Minute, "-1d1h": -25 * time.Hour, "292y": 292 * 365 * day,
	} {
		if got, err := Duration(text); err != nil || got != want {
			t.Errorf("%q is %v, %v; want %v", text, got, err, want)
		}
	}
	for want, texts := range map[error][]string{
		ErrDuration: {"", " ", "-", "20", "d", "1d2", "1 2h", "1,5h", "1mo", "1h-1m", "--1h", "1e3s", "1..5h", "1days"},
		ErrTooLong:  {"293y", "200y200y", "99999999999999999999d", "9999999h"},
	} {
		for _, text := range texts {
			if got, err := Duration(text); !errors.Is(err, want) {
				t.Errorf("%q is %v, %v; want %v", text, got, err, want)
			}
		}
	}
}

// FuzzDuration checks that each duration in Go's notation, which releases accepted, keeps its value.
func FuzzDuration(f *testing.F) {
	for _, text := range []string{"0", "-0", "+5s", "1.s", ".5h", "1h2m3.004s", "1µs", "1μs", "-1ns", "2562047h", "1m1m"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		got, err := Duration(text)
		want, refused := time.ParseDuration(text)
		if refused == nil && want.Abs() < 2562047*time.Hour+time.Minute && (err != nil || got != want) {
			t.Errorf("%q is %v, %v; want %v", text, got, err, want)
		}
	})
}

func TestMayMeanMonths(t *testing.T) {
	for text, want := range map[string]bool{"6M": true, "1y6M": true, "6m": false, "1H30M": false, "1M30s": false, "5MS": false} {
		if MayMeanMonths(text) != want {
			t.Errorf("%q: want %v", text, want)
		}
	}
}

func TestInteger(t *testing.T) {
	for text, want := range map[string]int64{"0": 0, "-1": -1, "+7": 7, "010": 10, "08": 8, "0x10": 16, "1_000": 1000, " 3 ": 3,
		"0_10": 10, "01_0": 10, "0o10": 8} {
		if got, err := Integer(text, -1, 1000); err != nil || got != want {
			t.Errorf("%q is %d, %v; want %d", text, got, err, want)
		}
	}
	for _, text := range []string{"", "-2", "1001", "1.0", "1,000", "1k", "0x", "99999999999999999999"} {
		if got, err := Integer(text, -1, 1000); err == nil {
			t.Errorf("%q is accepted as %d", text, got)
		}
	}
}
