package verbs

import (
	"fmt"
	"io"
	"reflect"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
)

// callers describes, for the API reference, which principals may call each class of route.
var callers = []struct {
	who  api.Who
	text string
}{
	{api.ForAnyone, "any caller, even without a certificate"},
	{api.ForReaders, "viewers, operators and administrators, and root on any node"},
	{api.ForReadersAndTenants, "readers, and tenants for their own objects"},
	{api.ForReadersAndTokens, "readers, and tenants and hosts for their own objects"},
	{api.ForOperators, "operators and administrators, and root on any member except a witness"},
	{api.ForOperatorsAndTenants, "operators, and tenants for their own objects"},
	{api.ForHosts, "operators, hosts for their own disks, and tenants for the disks of their own hosts"},
	{api.ForAdmins, "administrators, and root on any member except a witness"},
	{api.ForAdminsAndTenants, "admins, and tenants for their own objects"},
	{api.ForOwner, "administrators, and root on the node that receives the request"},
	{api.ForRoot, "root on the node that receives the request, on its socket"},
}

// writeAPI generates the HTTP API reference from the route table that the server uses.
func writeAPI(w io.Writer) error {
	var b strings.Builder
	b.WriteString("# The HTTP API\n\nThe API uses JSON. Each node serves it on a Unix socket, " +
		"and with mutual TLS on port 7420:\n\n")
	fmt.Fprintf(&b, "```\ncurl --unix-socket %s http://clusterd%s\n```\n\n", DefaultSocket, api.RouteGetStatus.Path)
	b.WriteString("Package `api` defines the request and response types. `clusteradm -o json` prints the same documents.\n" +
		"Every route that returns a List can [filter, sort and page](queries.md#filtering-sorting-and-paging) it.\n" +
		"A node [validates the query](queries.md#query-parameters) before it changes anything.\n\n")
	for _, c := range callers {
		fmt.Fprintf(&b, "- **%s**: %s\n", c.who, c.text)
	}

	b.WriteString("\nThe column \"console\" gives what the [web console](web-console.md#confirmations) requires in addition: " +
		"a typed `name`, or a recent `password`.\n")
	b.WriteString("\n| request | allowed callers | console | query | request body | response | description |\n|---|---|---|---|---|---|---|\n")
	for _, r := range api.Routes {
		fmt.Fprintf(&b, "| `%s %s` | %s | %s | %s | %s | %s | %s |\n", r.Method, r.Path, r.Who,
			consoleRule(r.Declaration()), queryParameters(r.Declaration()), document(r.In), document(r.Out), r.Text)
	}
	if _, err := io.WriteString(w, b.String()); err != nil {
		return fmt.Errorf("write the API reference: %w", err)
	}
	return nil
}

// consoleRule returns what a session of the web console needs for a route.
func consoleRule(d *api.Declaration) string {
	if d.Browser == api.BrowserNever {
		return "never"
	}
	var needs []string
	if d.Confirm != api.ConfirmNothing {
		needs = append(needs, "name")
	}
	if d.Browser == api.BrowserRecentPassword {
		needs = append(needs, "password")
	}
	return strings.Join(needs, ", ")
}

// queryParameters returns the names of a route's own query parameters.
func queryParameters(d *api.Declaration) string {
	var names []string
	for _, p := range d.Parameters {
		if !p.InPath {
			names = append(names, "`"+p.Name+"`")
		}
	}
	return strings.Join(names, ", ")
}

// document returns the type name of v without package paths, for example List[Node].
func document(v any) string {
	if v == nil {
		return ""
	}
	t := reflect.TypeOf(v).Name()
	if list, of, generic := strings.Cut(t, "["); generic {
		return list + "[" + of[strings.LastIndexAny(of, "./")+1:]
	}
	return t
}
