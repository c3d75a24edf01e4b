package api

import (
	"encoding/json"
	"testing"

	"go.yaml.in/yaml/v3"
)

// Words is encoded like a list, and a document that contains it is comparable.
func TestWordsAreAListInDocuments(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		roles      Words
		json, yaml string
	}{
		{"", `{"ttl_ns":0,"uses":0}`, "id: \"\"\nexpires: 0001-01-01T00:00:00Z\nuses: 0\n"},
		{WordsOf("voter"), `{"ttl_ns":0,"uses":0,"roles":["voter"]}`,
			"id: \"\"\nexpires: 0001-01-01T00:00:00Z\nuses: 0\nroles:\n    - voter\n"},
		{WordsOf("voter", "host"), `{"ttl_ns":0,"uses":0,"roles":["voter","host"]}`,
			"id: \"\"\nexpires: 0001-01-01T00:00:00Z\nuses: 0\nroles:\n    - voter\n    - host\n"},
	} {
		q := TokenCreate{Roles: c.roles}
		b, err := json.Marshal(q)
		if err != nil || string(b) != c.json {
			t.Errorf("%s, want %s: %v", b, c.json, err)
		}
		var back TokenCreate
		if err := json.Unmarshal(b, &back); err != nil || back != q {
			t.Errorf("%s is read as %+v: %v", b, back, err)
		}

		tok := Token{Roles: c.roles}
		if b, err = yaml.Marshal(tok); err != nil || string(b) != c.yaml {
			t.Errorf("%s, want %s: %v", b, c.yaml, err)
		}
		var read Token
		if err := yaml.Unmarshal(b, &read); err != nil || read != tok {
			t.Errorf("%s is read as %+v: %v", b, read, err)
		}
	}
}
