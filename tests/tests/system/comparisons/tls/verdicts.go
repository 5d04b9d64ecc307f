// Gives Go's verdicts on TLS peers, with the settings that Kubernetes and etcd use.
//
//	verdicts probe|hook URL
//	verdicts webhook URL BUNDLE NAME   exit with 0 if the server is accepted, and with 1 if not
//	verdicts serve IDENTITY BUNDLE     prints its port, and serves the clients that the bundle's CAs have certified
package main

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func pool(bundle string) *x509.CertPool {
	cas := x509.NewCertPool()
	cas.AppendCertsFromPEM(must(os.ReadFile(bundle)))
	return cas
}

func serve(identity, bundle string) {
	listener := must(tls.Listen("tcp", "127.0.0.1:0", &tls.Config{
		Certificates: []tls.Certificate{must(tls.LoadX509KeyPair(identity, identity))},
		ClientAuth:   tls.RequireAndVerifyClientCert,
		ClientCAs:    pool(bundle),
	}))
	fmt.Println(listener.Addr().(*net.TCPAddr).Port)
	panic(http.Serve(listener, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})))
}

func get(url string, transport *http.Transport) error {
	response, err := (&http.Client{Transport: transport}).Get(url)
	if err != nil {
		return err
	}
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("status %s", response.Status)
	}
	_, err = io.ReadAll(response.Body)
	return err
}

func main() {
	transport := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}
	switch os.Args[1] {
	case "serve":
		serve(os.Args[2], os.Args[3])
	case "probe":
		transport.ForceAttemptHTTP2 = true
	case "hook":
	case "webhook":
		transport.TLSClientConfig = &tls.Config{RootCAs: pool(os.Args[3]), ServerName: os.Args[4], NextProtos: []string{"http/1.1"}}
	default:
		panic("unknown command")
	}
	if err := get(os.Args[2], transport); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}
