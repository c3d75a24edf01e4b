package diagnosis

import "slices"

// outcome is the result of one probe.
type outcome uint8

const (
	good outcome = iota
	// interrupted means that the part was away. One outage of any length is no finding, because other
	// problems report it while it lasts, and it may be a reboot.
	interrupted
	// impaired means that the part was slow or returned an error. Each such probe counts.
	impaired
)

const (
	// A part is unreliable after this many separate outages in the last outageWindow probes,
	manyOutages  = 3
	outageWindow = 30
	// or after this many impaired probes in the last impairedWindow.
	manyImpaired   = 5
	impairedWindow = 12
	// recoveredAfter consecutive good probes erase the history.
	recoveredAfter = 8
	// awayAfter consecutive interrupted probes are a lasting outage.
	awayAfter = 3
)

// history holds the recent probes of one part. The zero value is empty.
type history struct {
	outcomes []outcome
	// fault describes why the part is unreliable, or is empty. It stays set until the part has recovered.
	fault string
}

// add records a probe. The argument why describes an outcome other than good.
func (h *history) add(o outcome, why string) {
	h.outcomes = append(last(h.outcomes, outageWindow-1), o)
	switch {
	case count(last(h.outcomes, recoveredAfter), good) == recoveredAfter:
		*h = history{}
	case o == impaired && count(last(h.outcomes, impairedWindow), impaired) >= manyImpaired,
		o == interrupted && count(slices.Compact(slices.Clone(h.outcomes)), interrupted) >= manyOutages:
		h.fault = why
	}
}

// away reports whether the part is in a lasting outage.
func (h *history) away() bool { return count(last(h.outcomes, awayAfter), interrupted) == awayAfter }

func last(s []outcome, n int) []outcome { return s[max(0, len(s)-n):] }

func count(s []outcome, o outcome) (n int) {
	for _, x := range s {
		if x == o {
			n++
		}
	}
	return n
}
