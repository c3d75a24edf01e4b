package api

import "testing"

func TestSelector(t *testing.T) {
	t.Parallel()
	labels := Labels{"app": "db", "empty": ""}
	for text, want := range map[string]bool{
		"app=db": true, "app=web": false, "app!=db": false, "app!=web": true, "other!=web": true,
		"app": true, "other": false, "!app": false, "!other": true,
		"empty=": true, "other=": false, "app=db,!other": true, "app=db,other": false,
	} {
		if s, err := ParseSelector(text); err != nil || s.Matches(labels) != want {
			t.Errorf("%q: error %v, want a match: %t", text, err, want)
		}
	}
	for _, text := range []string{"", "app,", "=db", "!", "app==db", "!app=db", "app in (db)", "app=*"} {
		if _, err := ParseSelector(text); err == nil {
			t.Errorf("%q was accepted", text)
		}
	}
}
