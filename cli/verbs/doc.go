// Package verbs implements the noun-verb command tree of clusteradm, with one file per noun. It
// sends requests to clusterd through package api and prints the responses. It contains no cluster
// logic. Only the noun fs works directly on a device.
//
// The commands follow these conventions, which docs/manual/clusteradm.md documents for users:
//   - Data goes to stdout. Progress and errors go to stderr.
//   - With -o json, a command prints the types of package api. If it creates or removes an object,
//     it adds the field "changed" (repeat.go).
//   - Synonyms, parsers and the groups of the help are added to the whole tree (conventions.go).
//   - Exit codes come from api.Code.Exit.
//   - No command prompts without a terminal.
//   - Every request to the daemon has a deadline.
package verbs
