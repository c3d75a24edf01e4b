package text

import "strings"

// Bool converts a value as lvm2 does. A number is true unless it is 0. The accepted words are y,
// yes, on and true, and their opposites. ok is false for any other value.
func (v Value) Bool() (value, ok bool) {
	if v.Kind == Int {
		return v.Int != 0, true
	}
	switch strings.ToLower(v.Str) {
	case "y", "yes", "on", "true":
		return true, true
	case "n", "no", "off", "false":
		return false, true
	}
	return false, false
}

// Bool returns the boolean at path, or fallback if it is not set or is not a boolean.
func (s Section) Bool(path string, fallback bool) bool {
	v, _ := s.Get(path)
	if b, ok := v.Bool(); ok {
		return b
	}
	return fallback
}

// Int returns the integer at path, or fallback if it is not set or is not an integer.
func (s Section) Int(path string, fallback int64) int64 {
	if v, _ := s.Get(path); v.Kind == Int {
		return v.Int
	}
	return fallback
}

// Str returns the string at path, or fallback if it is not set or is not a string.
func (s Section) Str(path, fallback string) string {
	if v, _ := s.Get(path); v.Kind == String {
		return v.Str
	}
	return fallback
}

// Strings returns the strings of the list at path. A single string counts as a list of one.
func (s Section) Strings(path string) (out []string) {
	v, _ := s.Get(path)
	for _, x := range append([]Value{v}, v.List...) {
		if x.Kind == String {
			out = append(out, x.Str)
		}
	}
	return out
}
