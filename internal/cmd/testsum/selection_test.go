package main

import "testing"

func TestEveryAlternativeMustSelectATest(t *testing.T) {
	ran := selection{"TestOne", "TestMatrix", "TestMatrix/F06_cut", "TestMatrix/a|b"}
	for pattern, want := range map[string]bool{
		".":                      true,
		"^TestOne$|^TestMatrix$": true,
		"^TestOne$|^TestTwo$":    false,
		"^Test(One|Two)$":        true,
		"TestMatrix/F06 cut":     true,
		"TestMatrix/F07":         false,
		"TestOne/F06":            false,
		"TestOne|TestMatrix/F07": false,
		`TestMatrix/a\|b`:        true,
		"TestMatrix/a[(|/]b":     true,
	} {
		if err := ran.check([]string{"go", "test", "-run", pattern, "./..."}); (err == nil) != want {
			t.Errorf("-run %s: error %v, want success %v", pattern, err, want)
		}
	}
}

// The second command passes a test with the missing name, which must not count for the first.
func TestAnEmptySelectionFailsAlthoughOtherTestsPass(t *testing.T) {
	t.Parallel()
	const pass = `echo '{"Action":"pass","Package":"p","Test":"TestGone"}'; echo '{"Action":"pass","Package":"p"}'`
	out, status := runGo(t, map[string]string{"a/a_test.go": skipFile},
		"-run", "^TestOne$|^TestTgt$|^TestGone$", "./a", "--and", "sh", "-c", pass)
	check(t, out, status, 1, "2 passed, 1 failed", []string{`no test matches "^TestGone$"`}, nil)
}
