apiVersion: v2
name: guestbook
description: A web page on a persistent volume, which gains a line at each start of its pod
version: 1.0.0
