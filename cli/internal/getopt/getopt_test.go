package getopt

import (
	"cmp"
	"errors"
	"strings"
	"testing"
)

func TestParse(t *testing.T) {
	t.Parallel()
	options := append(Letters("ab:c::"), Flag("login", 'l'), Value("loginall", 'L'), Value("tid", 0))
	for _, c := range []struct {
		long             LongMode
		args, items, err string
	}{
		{args: "-abx y -b z", items: "a= b=x =y b=z"},
		{args: "-c x -cx", items: "c= =x c=x"},
		{args: "- -- -a --", items: "=- =-a =--"},
		{args: "-b -- -a", items: "b=-- a="},
		{args: "--login --logina x --t=1 --tid= 2", items: "login= loginall=x tid=1 tid= =2"},
		{args: "-az -l", items: "a=", err: "p: invalid option -- 'z'"},
		{args: "-:", err: "p: invalid option -- ':'"},
		{args: "-ab", items: "a=", err: "p: option requires an argument -- 'b'"},
		{args: "--x=1", err: "p: unrecognized option '--x'"},
		{args: "--lo", err: "p: option '--lo' is ambiguous; possibilities: '--login' '--loginall'"},
		{args: "--login=1", err: "p: option '--login' doesn't allow an argument"},
		{args: "--t", err: "p: option '--tid' requires an argument"},
		{long: LongExact, args: "--tid 1 --t 1", items: "tid=1", err: "p: unrecognized option '--t'"},
		{long: LongExact, args: "--=1", err: "p: unrecognized option '--'"},
		{long: LongNever, args: "--login", err: "p: invalid option -- '-'"},
	} {
		items, err := Parser{Program: "p", Options: options, Long: c.long}.Parse(strings.Fields(c.args))
		var got []string
		for _, it := range items {
			got = append(got, cmp.Or(it.Long, strings.Trim(string(it.Short), "\x00"))+"="+it.Arg)
		}
		text := ""
		if e := (*Error)(nil); errors.As(err, &e) {
			text = e.Error()
		}
		if strings.Join(got, " ") != c.items || text != c.err || (err == nil) != (c.err == "") {
			t.Errorf("%q: got %q, %v; want %q, %q", c.args, got, err, c.items, c.err)
		}
	}
}
