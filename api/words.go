package api

import (
	"encoding/json"
	"strings"
)

// Words is a list of words, such as roles, stored as a string so that the containing struct can be
// compared with ==. It is encoded as a list in JSON and YAML.
type Words string

// WordsOf converts a list to Words.
func WordsOf(list ...string) Words { return Words(strings.Join(list, " ")) }

// List returns the words as a slice, or nil if there are none.
func (w Words) List() []string {
	if w == "" {
		return nil
	}
	return strings.Split(string(w), " ")
}

// MarshalJSON implements json.Marshaler.
func (w Words) MarshalJSON() ([]byte, error) { return json.Marshal(w.List()) }

// MarshalYAML implements yaml.Marshaler.
func (w Words) MarshalYAML() (any, error) { return w.List(), nil }

// UnmarshalJSON implements json.Unmarshaler.
func (w *Words) UnmarshalJSON(b []byte) error {
	var list []string
	if err := json.Unmarshal(b, &list); err != nil {
		return err
	}
	*w = WordsOf(list...)
	return nil
}

// UnmarshalYAML decodes a YAML list of strings.
func (w *Words) UnmarshalYAML(decode func(any) error) error {
	var list []string
	if err := decode(&list); err != nil {
		return err
	}
	*w = WordsOf(list...)
	return nil
}
