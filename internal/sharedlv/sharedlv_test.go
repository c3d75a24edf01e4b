package sharedlv

import "testing"

func TestParse(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]Name{
		"vg0/data":                     {"vg0", "data"},
		"/dev/vg0/data":                {"vg0", "data"},
		"/dev/mapper/vg0-data":         {"vg0", "data"},
		"/dev/mapper/my--vg-my--data":  {"my-vg", "my-data"},
		"/dev/mapper/vg---data":        {"vg-", "data"},
		"data":                         {},
		"vg0/":                         {},
		"vg0/a/b":                      {},
		"--force/data":                 {},
		"vg0/da ta":                    {},
		"/dev/mapper/36001405abcdef01": {},
		"/dev/disk/by-uuid/1234":       {},
	} {
		if got, err := Parse(text); got != want || (err == nil) != (want != Name{}) {
			t.Errorf("Parse(%q) = %+v, %v; want %+v", text, got, err, want)
		}
	}
}
