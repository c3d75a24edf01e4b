package ipc

// WritersFeature is the name of the storage worker's WritersReport.
const WritersFeature = "writers"

// WritersReport maps the UUID of each volume to which several logged-in initiators have written to their
// sorted names.
type WritersReport map[string][]string
