FROM python:3.13-slim
WORKDIR /app
COPY app.py .
USER 65534
EXPOSE 8000
CMD ["python3", "app.py"]
