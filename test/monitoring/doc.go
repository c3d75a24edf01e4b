// Package monitoring tests the files in packaging/monitoring with a real Prometheus and real
// clusters, and the server certificates on which scraping depends.
package monitoring
