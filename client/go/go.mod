module corestone.example/corestone

go 1.25.0

require (
	github.com/anishathalye/porcupine v1.3.1
	github.com/zeebo/xxh3 v1.2.1
)

require golang.org/x/sys v0.30.0 // indirect
