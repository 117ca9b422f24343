// Take a lock through the gateway: `go run lock.go`.
package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"math/rand"
	"net/http"
	"os"
	"time"
)

type Grant struct {
	Key     string `json:"key"`
	Token   string `json:"token"`
	Domain  string `json:"domain"`
	ValidMs int64  `json:"valid_ms"`
}

var client = http.Client{Timeout: 25 * time.Second} // the wait plus 15 s

var errBusy = errors.New("the request was refused as busy")

func call(operation string, body, reply any) error {
	data, err := json.Marshal(body)
	if err != nil {
		return err
	}
	request, err := http.NewRequest("POST", os.Getenv("GATEWAY_URL")+"/v1/"+operation, bytes.NewReader(data))
	if err != nil {
		return err
	}
	request.Header.Set("Authorization", "Bearer "+os.Getenv("CLIENT_TOKEN"))
	request.Header.Set("Content-Type", "application/json")
	response, err := client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		problem, _ := io.ReadAll(response.Body)
		if response.StatusCode == http.StatusTooManyRequests {
			return fmt.Errorf("%w: %s", errBusy, problem)
		}
		return fmt.Errorf("%s: %s", response.Status, problem)
	}
	return json.NewDecoder(response.Body).Decode(reply)
}

func main() {
	var grant Grant
	var sent time.Time
	for retries := 3; ; retries-- {
		sent = time.Now()
		err := call("acquire", map[string]any{"key": "stock/42", "wait": 10, "lease": 30}, &grant)
		if err == nil {
			break
		}
		if !errors.Is(err, errBusy) || retries == 0 {
			log.Fatal(err)
		}
		// Nothing was granted. A random pause keeps the refused callers from returning together.
		time.Sleep(time.Duration(1000+rand.Intn(1000)) * time.Millisecond)
	}
	// Store grant.Token in the database before you read, and write only while it is still the highest there
	// (docs/reference/fencing-sql.md). Finish before the deadline.
	deadline := sent.Add(time.Duration(grant.ValidMs) * time.Millisecond)
	fmt.Printf("token %s, %d s left\n", grant.Token, time.Until(deadline)/time.Second)
	if err := call("release", grant, &struct{}{}); err != nil {
		log.Print(err) // Finished work stands, and the key is free when its lease ends.
	}
}
