// Package clusterconf reads and writes cluster.conf, the XML file of cman, fenced and rgmanager
// (see cluster.conf(5)). It is used to migrate an existing cluster. A running cluster never reads
// the file, because the replicated state is authoritative.
//
// Parsing is strict. An element or attribute that cluster.conf does not define is an error with its
// line number, because a misspelled option would silently have no effect. Options.Lenient turns
// these errors into warnings. Elements whose attributes are passed to agents (fence devices, their
// uses, and resources) accept any attribute.
//
// Validate checks what the schema cannot: references, and numbers that depend on each other. Notes
// explains how each option is treated that has a different meaning in Blockhouse, or none.
package clusterconf
