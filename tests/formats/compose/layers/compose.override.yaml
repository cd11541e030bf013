services:
  merged:
    command: [new]
    environment: {B: "2", C: "2"}
    ports: ["81:80", "82:80"]
  replaced:
    command: !reset null
    environment:
      A: !reset
    ports: !override
      - 83:80
