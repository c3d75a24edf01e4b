package api

import (
	"slices"
	"strings"
)

// RouteLabelVolume changes the labels of a volume.
var RouteLabelVolume = declare[Named[VolumeLabels], Volume]("POST", PathVolumes+"/{name}/labels", ForOperatorsAndTenants,
	routine, "labels that the request does not name are kept")

// Labels are the labels of a volume, by key.
type Labels map[string]string

// VolumeLabels changes the labels of a volume. Removing a label that is not set is not an error.
type VolumeLabels struct {
	Set    Labels   `json:"set,omitempty" audit:"show"`
	Remove []string `json:"remove,omitempty" audit:"show"`
}

// Selector selects objects by their labels. The zero Selector selects every object.
type Selector struct{ terms []selectorTerm }

type selectorTerm struct {
	key, value        string
	hasValue, negated bool
}

// ParseSelector parses terms that are separated by commas and must all hold. A term is KEY=VALUE,
// KEY!=VALUE, KEY (the label is set) or !KEY (the label is not set).
func ParseSelector(s string) (Selector, error) {
	var out Selector
	for text := range strings.SplitSeq(s, ",") {
		var t selectorTerm
		if t.key, t.value, t.hasValue = strings.Cut(text, "="); t.hasValue {
			t.key, t.negated = strings.CutSuffix(t.key, "!")
		} else {
			t.key, t.negated = strings.CutPrefix(t.key, "!")
		}
		if t.key == "" || strings.ContainsAny(t.key+t.value, "=!()<>* \t") {
			return Selector{}, Errorf(CodeUsage, "clusteradm volume list --help",
				"invalid label selector %q: each term must be KEY=VALUE, KEY!=VALUE, KEY or !KEY", s)
		}
		out.terms = append(out.terms, t)
	}
	return out, nil
}

// Matches reports whether an object with these labels is selected.
func (s Selector) Matches(labels Labels) bool {
	return !slices.ContainsFunc(s.terms, func(t selectorTerm) bool {
		value, set := labels[t.key]
		return t.negated == (set && (!t.hasValue || value == t.value))
	})
}

// String returns the text that ParseSelector converts to s. It is empty for the zero Selector.
func (s Selector) String() string {
	texts := make([]string, len(s.terms))
	for i, t := range s.terms {
		switch {
		case t.hasValue && t.negated:
			texts[i] = t.key + "!=" + t.value
		case t.hasValue:
			texts[i] = t.key + "=" + t.value
		case t.negated:
			texts[i] = "!" + t.key
		default:
			texts[i] = t.key
		}
	}
	return strings.Join(texts, ",")
}
