/* Answers with its configuration. */
#include <arpa/inet.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

int main(void) {
    char greeting[64], request[4096];
    struct sockaddr_in own = {.sin_family = AF_INET, .sin_port = htons(atoi(getenv("SGRID_TARGET_PORT")))};
    own.sin_addr.s_addr = inet_addr(getenv("SGRID_TARGET_HOST"));
    FILE *file = fopen("greeting", "r");
    int server = socket(AF_INET, SOCK_STREAM, 0);
    if (!file || !fgets(greeting, sizeof greeting, file) || bind(server, (struct sockaddr *)&own, sizeof own) || listen(server, 16)) {
        perror("prices");
        return 1;
    }
    for (;;) {
        int caller = accept(server, NULL, NULL);
        if (read(caller, request, sizeof request) > 0)
            dprintf(caller, "HTTP/1.0 200 OK\r\n\r\n%s from c", greeting);
        close(caller);
    }
}
