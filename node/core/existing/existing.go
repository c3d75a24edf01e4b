// Package existing compares an object with a request that would create it again. The result goes into
// the error for that request, so that a client can accept a repetition without knowing the object's secrets.
package existing

import (
	"crypto/subtle"
	"encoding/json"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
)

// Differences names the parameters in which an object differs from a request. It never has their values.
type Differences []string

// Compare adds name to d unless the two values have the same JSON encoding. A nil slice or map equals an
// empty one. The values may be secrets.
func (d *Differences) Compare(name string, has, wanted any) {
	a, errA := encode(has)
	b, errB := encode(wanted)
	if errA != nil || errB != nil || subtle.ConstantTimeCompare(a, b) != 1 {
		*d = append(*d, name)
	}
}

// CompareSets is like Compare for two lists whose order and repetitions do not matter.
func (d *Differences) CompareSets(name string, has, wanted []string) {
	d.Compare(name, slices.Compact(slices.Sorted(slices.Values(has))), slices.Compact(slices.Sorted(slices.Values(wanted))))
}

func encode(value any) ([]byte, error) {
	b, err := json.Marshal(value)
	if text := string(b); text == "[]" || text == "{}" {
		b = []byte("null")
	}
	return b, err
}

// Explain adds the result of the comparison to e, which reports that the object exists, and returns e.
func (d Differences) Explain(e *api.Error) *api.Error {
	if len(d) == 0 {
		return e.WithReason(api.ReasonIdentical)
	}
	e.Message += " (the request differs in: " + strings.Join(d, ", ") + ")"
	return e.WithReason(api.ReasonMismatch)
}
