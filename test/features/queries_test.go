package features

import (
	"fmt"
	"maps"
	"net/url"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster/inprocess"
)

// malformedListValues has invalid values for each parameter of an api.ListQuery.
var malformedListValues = map[string][]string{
	"q": {`"open`, "nothing=1"}, "sort": {"", "nothing"}, "fields": {"", "nothing"}, "limit": {"", "0", "-1", "x"},
	"after": nil, // any name is a valid position in some lists
}

// valuesOf returns a valid value and some invalid values for a query parameter.
func valuesOf(t *testing.T, p api.Parameter) (valid string, malformed []string) {
	typ := p.Field.Type
	if typ.Kind() == reflect.Pointer {
		typ = typ.Elem()
	}
	switch zero := reflect.Zero(typ); {
	case typ.Kind() == reflect.Bool:
		return "1", []string{"2", "-1", "maybe", "None", "fals", " 1", "1,0"}
	case zero.CanInt() || zero.CanUint():
		valid, malformed = "1", []string{"x", "-1", "1.5", "1e3", "0x10", "1 ", "99999999999999999999"}
		if p.Positive {
			malformed = append(malformed, "0")
		}
	case typ == reflect.TypeFor[time.Time]():
		valid, malformed = "2026-01-02T03:04:05Z", []string{"yesterday", "2026-01-02", "2026-13-02T03:04:05Z"}
	case typ == reflect.TypeFor[api.Selector]():
		valid, malformed = "a=b", []string{"=b", "a==b", "a,", "a in (b)"}
	case typ == reflect.TypeFor[api.HistoryRange]():
		valid, malformed = "1h", []string{"2h"}
	case typ.Kind() == reflect.String || typ == reflect.TypeFor[[]string]():
		valid = "db"
	default:
		t.Fatalf("the parameter %s has the type %v, for which this test has no values", p.Name, typ)
	}
	if !p.AllowEmpty {
		malformed = append(malformed, "")
	}
	return valid, malformed
}

// malformedQueries returns the invalid queries for a route, each with a text that its error must contain.
func malformedQueries(t *testing.T, d *api.Declaration) map[string]string {
	if d.AcceptUnknown && len(httpapi.QueryNames(d)) == 0 { // the route ignores any query, with a warning
		return nil
	}
	queries := map[string]string{"x=%zz": "invalid query", "x=1;y=2": "invalid query"}
	required := url.Values{}
	for _, p := range d.Parameters {
		if p.Required {
			valid, _ := valuesOf(t, p)
			required.Set(p.Name, valid)
		}
	}
	add := func(name, want string, values ...string) {
		query, _ := url.ParseQuery(required.Encode())
		query[name] = values
		queries[query.Encode()] = want
	}
	for _, p := range d.Parameters {
		if p.InPath {
			continue
		}
		valid, malformed := valuesOf(t, p)
		for _, value := range malformed {
			add(p.Name, p.Name, value)
		}
		if p.Field.Type.Kind() != reflect.Slice {
			add(p.Name, p.Name, valid, valid)
		}
		if p.Required {
			add(p.Name, p.Name)
		}
	}
	if _, isList := httpapi.ListingOf(d.Out); isList {
		for name, malformed := range malformedListValues {
			add(name, name, "1", "1")
			for _, value := range malformed {
				add(name, "invalid", value)
			}
		}
	}
	if !d.AcceptUnknown {
		add("nothing", "nothing", "1")
	}
	return queries
}

// TestMalformedQueries sends invalid values for every query parameter of every route, to the leader and
// through a follower. The paths name objects that exist, so a request that is not refused changes them.
func TestMalformedQueries(t *testing.T) {
	t.Parallel()
	c := inprocess.New(t, 3).Up()
	ctx, leader, follower := t.Context(), c.Leader(), c.Nodes[0]
	if follower == leader {
		follower = c.Nodes[1]
	}
	p := cluster.NewCaller(t, follower.API())
	p.OK("POST", api.PathVolumes, api.VolumeCreate{Name: "db", Size: 1 << 20, Replicas: 3}, nil)
	p.OK("POST", api.PathTargets, api.TargetCreate{Name: "db"}, nil)
	p.OK("POST", api.PathAccounts, api.AccountCreate{Name: "db", Secret: "0123456789ab"}, nil)
	objects := func() (text string) {
		for _, path := range []string{api.PathVolumes + "?fields=uuid,size", api.PathDeleted, api.PathTargets + "?fields=iqn",
			api.PathAccounts, api.PathTokens, api.PathUsers, api.PathNodes + "?fields=name"} {
			var list api.List[any]
			p.OK("GET", path, nil, &list)
			text += fmt.Sprintln(path, list.Items)
		}
		return text
	}
	before, sent := objects(), 0

	for _, route := range api.Routes {
		if !strings.HasPrefix(route.Path, "/v1/") { // the local socket serves the probes without the router
			continue
		}
		path := regexp.MustCompile(`\{\w+\}`).ReplaceAllString(strings.ReplaceAll(route.Path, "{node}", leader.Name), "db")
		queries := malformedQueries(t, route.Declaration())
		for _, query := range slices.Sorted(maps.Keys(queries)) { // every run sends a query to the same node
			want := queries[query]
			n := []*cluster.Node{leader, follower}[sent%2]
			sent++
			err := n.API().Do(ctx, route.Method, path+"?"+query, nil, nil)
			if err == nil || api.AsError(err).Code != api.CodeUsage || !strings.Contains(err.Error(), want) {
				t.Fatalf("%s %s?%s at %s: got %v, want a usage error with %q", route.Method, path, query, n.Name, err, want)
			}
		}
	}
	t.Logf("%d requests for %d routes were refused", sent, len(api.Routes))
	if after := objects(); after != before {
		t.Errorf("the refused requests have changed\n%s\nto\n%s", before, after)
	}

	// Python spells a false value like this. The volume must not be erased.
	p.OK("DELETE", api.PathVolumes+"/db?now=False", nil, nil)
	p.OK("POST", api.PathDeleted+"/db/undelete", api.VolumeUndelete{}, nil)
}
